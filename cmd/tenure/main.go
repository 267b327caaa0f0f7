// Command tenure runs, shows and controls consumer fleets that keep partition ownership and checkpoints in etcd. See
// "tenure help".
package main

import "github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"

func main() { rootcmd.Main() }
