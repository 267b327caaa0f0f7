#!/usr/bin/env bash
# conda-forge.sh NAME PACKAGE... prints the directory that contains the packages' binaries. On first use, micromamba
# installs them in bin/NAME.
set -euo pipefail
folder=$(cd "$(dirname "$0")/.." && pwd)/bin/$1
if [[ ! -e $folder ]]; then
	if ! command -v micromamba >/dev/null; then
		echo "this needs micromamba, which gets $1 from conda-forge" >&2
		exit 1
	fi
	rm -rf "$folder.part" # left by an interrupted installation
	micromamba create --yes --quiet --prefix "$folder.part" --channel conda-forge "${@:2}" >&2
	mv "$folder.part" "$folder"
fi
echo "$folder/bin"
