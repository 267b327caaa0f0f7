// Package rootcmd puts the commands of consumercmd and operatorcmd into one tree, and runs a command line: it handles
// signals, and chooses the exit status. It also has the help, and the commands demo, dev and version.
package rootcmd
