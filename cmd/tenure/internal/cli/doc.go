// Package cli has what the commands share: the global flags, the environment, the log, arguments and output. It defines
// no command. Those are in consumercmd and operatorcmd, which do not import each other, and rootcmd puts them
// together. Tests that run a whole command line are in cmd/tenure/e2e.
//
// A package for each command would not pay, because the operator's commands share dozens of helpers.
package cli
