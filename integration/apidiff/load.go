package main

import (
	"fmt"
	"go/types"
	"regexp"

	"golang.org/x/tools/go/packages"
)

// notPublic matches the import paths for which Tenure promises nothing.
var notPublic = regexp.MustCompile(`/(internal|cmd|integration|examples|docs)(/|$)`)

// loadPublic returns the public packages of the module in a folder, by import path. overlay may be "".
func loadPublic(folder, overlay string) (map[string]*types.Package, error) {
	// With Config.Overlay, all dependencies would be checked from source instead of being read from the build cache.
	config := &packages.Config{Dir: folder, BuildFlags: []string{"-overlay=" + overlay, "-buildvcs=false"}}

	// Loading types compiles a package, so select the packages first.
	config.Mode = packages.NeedName | packages.NeedFiles
	all, err := packages.Load(config, "./...")
	if err != nil {
		return nil, fmt.Errorf("list the packages in %s: %w", folder, err)
	}

	var paths []string
	for _, p := range all {
		isLibrary := p.Name != "main" && len(p.GoFiles) > 0
		if isLibrary && !notPublic.MatchString(p.PkgPath) {
			paths = append(paths, p.PkgPath)
		}
	}

	config.Mode = packages.NeedName | packages.NeedTypes
	loaded, err := packages.Load(config, paths...)
	if err != nil {
		return nil, fmt.Errorf("load the packages in %s: %w", folder, err)
	}

	if packages.PrintErrors(loaded) > 0 {
		return nil, fmt.Errorf("the packages in %s do not compile", folder)
	}

	public := make(map[string]*types.Package)
	for _, p := range loaded {
		public[p.PkgPath] = p.Types
	}

	return public, nil
}
