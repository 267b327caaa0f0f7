#!/usr/bin/env bash
# packages.sh DIRECTORY [VERSION] builds the Helm chart, the Python wheel and the npm package. With VERSION, it fails
# unless all three have that version. It needs helm (or HELM), Python 3 with venv, and npm.
set -euo pipefail
mkdir -p "$1"
out=$(cd "$1" && pwd) version=${2:-}
cd "$(dirname "$0")/../.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

cp -R deploy/chart clients/python clients/javascript "$scratch"
for package in chart python javascript; do cp LICENSE "$scratch/$package"; done
# The released chart uses the released image.
sed 's|repository: registry.example.com/tenure|repository: ghcr.io/tenure-go/tenure|' deploy/chart/values.yaml \
	>"$scratch/chart/values.yaml"

"${HELM:-helm}" package "$scratch/chart" --destination "$out" ${version:+--app-version "$version"}
python3 -m venv "$scratch/venv"
"$scratch/venv/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$out" "$scratch/python"
npm pack --silent --pack-destination "$out" "$scratch/javascript"

[[ -n $version ]] || exit 0
for file in "$out"/*; do
	if [[ $file != *-"$version".tgz && $file != *-"$version"-py3-*.whl ]]; then
		echo "$(basename "$file") does not have the version of the tag, $version: see docs/releasing.md" >&2
		exit 1
	fi
done
