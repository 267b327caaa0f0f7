// Command program runs the user's program in the baseline's module, to which the tests add both packages.
package main

import (
	"os"

	"github.com/tenure-go/tenure/added/program"
)

func main() { os.Exit(program.Main(os.Args[1:])) }
