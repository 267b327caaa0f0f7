#!/usr/bin/env bash
# conda-forge.sh NAME PACKAGE...: prints the folder with the programs of packages. The first time, micromamba installs them
# in bin/NAME.
set -euo pipefail
folder=$(cd "$(dirname "$0")/.." && pwd)/bin/$1
if [[ ! -e $folder ]]; then
	if ! command -v micromamba >/dev/null; then
		echo "this needs micromamba, which gets $1 from conda-forge" >&2
		exit 1
	fi
	rm -rf "$folder.part" # of an installation that was interrupted
	micromamba create --yes --quiet --prefix "$folder.part" --channel conda-forge "${@:2}" >&2
	mv "$folder.part" "$folder"
fi
echo "$folder/bin"
