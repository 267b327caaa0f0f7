#!/usr/bin/env bash
# licenses.sh DIRECTORY collects the licenses and NOTICE files of everything that the command contains, on any platform
# of a release. It needs go-licenses in PATH: see bin/go-licenses in the Makefile.
set -euo pipefail
mkdir -p "$1"
out=$(cd "$1" && pwd)
cd "$(dirname "$0")/../.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# go-licenses recognizes the standard library by its directory.
GOROOT=$(go env GOROOT)
export GOROOT CGO_ENABLED=0

for platform in {linux,darwin}/{amd64,arm64}; do
	# It warns about each file of assembly, so its output is shown only if it fails.
	GOOS=${platform%/*} GOARCH=${platform#*/} go-licenses save ./cmd/tenure --force --save_path "$scratch/saved" \
		2>"$scratch/log" || { cat "$scratch/log" >&2; exit 1; }
	cp -Rf "$scratch/saved/." "$out"

	GOOS=${platform%/*} GOARCH=${platform#*/} go list -deps \
		-f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}' ./cmd/tenure >>"$scratch/modules"
done

# go-licenses saves one license for each package. But a module can have a second, for code that it has ported.
sort -u "$scratch/modules" | while read -r module directory; do
	mkdir -p "$out/$module"
	find "$directory" -maxdepth 1 -type f -name 'LICENSE*' -exec cp -f {} "$out/$module" ';'
done

mkdir -p "$out/go"
cp -f "$GOROOT/LICENSE" "$GOROOT/PATENTS" "$out/go"
cp -f cmd/tenure/internal/monitor/page/lib/*.LICENSE "$out"

# Files from the module cache are read-only, and the image's user does not own its files.
chmod -R u=rwX,go=rX "$out"
