// Command apidiff prints the incompatible changes between the public packages in two folders, as JSON. The tests in
// integration/upgrade/surface run it.
//
// Usage:
//
//	apidiff [-overlay FILE] OLD NEW
//
// The command of the same name in golang.org/x/exp prints only sentences, from which a test cannot tell where a field
// of an embedded struct is declared.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"go/types"
	"maps"
	"os"
	"slices"

	"golang.org/x/exp/apidiff"
)

type report struct {
	// Names has the number of exported names in each public package of OLD, by import path.
	Names map[string]int `json:"names"`

	Changes []change `json:"changes"`
}

// change is an incompatible change.
type change struct {
	// Name is what programs use, such as "consumer.Options.Weight". For a package, it is the import path.
	Name string `json:"name"`

	// Declared is the name of its declaration, such as "balancer.Options.Weight". It differs from Name only for the
	// fields and methods of embedded types.
	Declared string `json:"declared"`

	What string `json:"what"`
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run() error {
	overlay := flag.String("overlay", "", "`file` that replaces files of NEW, see go help build")
	if flag.Parse(); flag.NArg() != 2 {
		return errors.New("usage: apidiff [-overlay FILE] OLD NEW")
	}

	before, err := loadPublic(flag.Arg(0), "")
	if err != nil {
		return err
	}

	after, err := loadPublic(flag.Arg(1), *overlay)
	if err != nil {
		return err
	}

	// Package apidiff prints its own warnings to standard output, where they would corrupt the JSON.
	stdout := os.Stdout
	os.Stdout = os.Stderr

	result := report{Names: make(map[string]int)}
	for _, path := range slices.Sorted(maps.Keys(before)) {
		result.Names[path] = len(exportedObjects(before[path]))
		result.Changes = append(result.Changes, compare(before[path], after[path])...)
	}

	return json.NewEncoder(stdout).Encode(result)
}

// compare returns the incompatible changes of a package. after is nil if the package was removed.
func compare(before, after *types.Package) (changes []change) {
	if after == nil {
		return []change{{Name: before.Path(), Declared: before.Path(), What: "removed"}}
	}

	for _, found := range apidiff.Changes(before, after).Changes {
		if !found.Compatible {
			changes = append(changes, parseMessage(before, found.Message))
		}
	}

	for _, found := range changedTypeArguments(before, after) {
		isReported := slices.ContainsFunc(changes, func(c change) bool { return c.Name == found.Name })
		if !isReported {
			changes = append(changes, found)
		}
	}

	return changes
}
