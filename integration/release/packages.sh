#!/usr/bin/env bash
# packages.sh DIRECTORY [VERSION] builds the Helm chart, the Python wheel and the npm package. With VERSION, it fails
# unless all three have that version. It needs helm (or HELM), Python 3 with venv, and npm.
set -euo pipefail
mkdir -p "$1"
out=$(cd "$1" && pwd) version=${2:-}
cd "$(dirname "$0")/../.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

"${HELM:-helm}" package deploy/chart --destination "$out"
python3 -m venv "$scratch"
"$scratch/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$out" ./clients/python
npm pack --silent --pack-destination "$out" ./clients/javascript

[[ -n $version ]] || exit 0
for file in "$out"/*; do
	if [[ $file != *-"$version"[-.]* ]]; then
		echo "$(basename "$file") does not have the version of the tag, $version: see docs/releasing.md" >&2
		exit 1
	fi
done
