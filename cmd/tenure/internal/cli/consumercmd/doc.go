// Package consumercmd has the commands that consume events, or help another program to: run, consume, serve and peek.
// A command's files are named after it.
package consumercmd
