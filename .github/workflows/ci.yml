name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    # .ci/run installs Debian packages. Ubuntu's chromium is a snap. The image has no micromamba, so the tests that
    # need a Kubernetes API server are skipped.
    container:
      image: golang:1.26-trixie
      options: --init # reaps the processes that tests kill
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The binary takes its version from the tags.
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make actionlint
      - run: .ci/run
      - run: make test-servers test-deploy
