// The tests add this file to cmd/tenure together with probe.go, if the tree has package rootcmd.

package main

import "github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"

var rootCommand = rootcmd.New
