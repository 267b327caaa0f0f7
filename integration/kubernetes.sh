#!/usr/bin/env bash
# Prints the directory that contains the Kubernetes binaries and Helm 4.
version=1.34.3 # also in docs/testing.md
exec "$(dirname "$0")/conda-forge.sh" kubernetes-$version kubernetes-{server,node,client}=$version kubernetes-helm
