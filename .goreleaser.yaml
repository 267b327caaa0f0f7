# Pushing a tag such as v0.1.0 publishes a release: see docs/releasing.md. `make snapshot` builds everything except the
# images and the signatures, and publishes nothing.
#
# The go command stamps the binaries with the tag and the commit.
version: 2
project_name: tenure

before:
  hooks:
    - sh -c 'rm -rf bin/release && mkdir -p bin/release/completions'
    - env GOFLAGS=-buildvcs=true go build -o bin/release/tenure ./cmd/tenure
    - sh -c 'SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) bin/release/tenure man bin/release/man'
    - sh -c 'for shell in bash zsh fish; do bin/release/tenure completion $shell > bin/release/completions/tenure.$shell; done'
    - integration/release/licenses.sh bin/release/licenses
    - integration/release/chart.sh bin/release/chart {{ if not .IsSnapshot }}{{ .Version }}{{ end }}

builds:
  - main: ./cmd/tenure
    binary: tenure
    env: [CGO_ENABLED=0, GOFLAGS=-buildvcs=true] # `make snapshot` fails if a binary lacks its commit
    flags: [-trimpath]
    ldflags: [-s -w]
    mod_timestamp: "{{ .CommitTimestamp }}"
    goos: [linux, darwin]
    goarch: [amd64, arm64]

archives:
  - formats: [tar.gz]
    name_template: "{{ .ProjectName }}_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    wrap_in_directory: true
    files:
      - LICENSE
      - { src: bin/release/licenses, dst: licenses }
      - README.md
      - CHANGELOG.md
      - { src: bin/release/man/*, dst: man, strip_parent: true }
      - { src: bin/release/completions/*, dst: completions, strip_parent: true }

checksum:
  name_template: checksums.txt
  extra_files:
    - glob: bin/release/chart/*

# One SBOM per binary, from its build information.
sboms:
  - artifacts: binary
    cmd: cyclonedx-gomod
    args: [bin, -json, -output, $document, $artifact]
    documents: ["{{ .Binary }}_{{ .Version }}_{{ .Os }}_{{ .Arch }}.cdx.json"]

dockers_v2:
  - images: [ghcr.io/tenure-go/tenure]
    tags: ["{{ .Version }}"]
    platforms: [linux/amd64, linux/arm64]
    dockerfile: deploy/Dockerfile
    extra_files: [bin/release/licenses]
    build_args: { BINARY: release }

# Signing is keyless: the certificate names the release workflow.
# docs/releasing.md has the commands that verify a release.
signs:
  - cmd: cosign
    artifacts: checksum
    signature: "${artifact}.sigstore.json"
    args: [sign-blob, "--bundle=${signature}", "${artifact}", --yes]

docker_signs:
  - cmd: cosign
    args: [sign, "${artifact}@${digest}", --yes]

snapshot:
  version_template: "{{ incpatch .Version }}-{{ .ShortCommit }}"

changelog:
  disable: true # CHANGELOG.md is written by hand

release:
  header: See the [changelog](https://github.com/tenure-go/tenure/blob/{{ .Tag }}/CHANGELOG.md).
  extra_files:
    - glob: bin/release/chart/*
