#!/usr/bin/env bash
# chart.sh DIRECTORY [VERSION] packages the Helm chart. With VERSION, it fails unless the chart has that version. It
# needs helm (or HELM).
set -euo pipefail
mkdir -p "$1"
out=$(cd "$1" && pwd) version=${2:-}
cd "$(dirname "$0")/../.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

cp -R deploy/chart "$scratch"
cp LICENSE "$scratch/chart"
# The released chart uses the released image.
sed 's|repository: registry.example.com/tenure|repository: ghcr.io/tenure-go/tenure|' deploy/chart/values.yaml \
	>"$scratch/chart/values.yaml"

"${HELM:-helm}" package "$scratch/chart" --destination "$out" ${version:+--app-version "$version"}

if [[ -n $version && ! -f $out/tenure-$version.tgz ]]; then
	echo "the chart does not have the version of the tag, $version: see docs/releasing.md" >&2
	exit 1
fi
