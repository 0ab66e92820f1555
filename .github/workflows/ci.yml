name: CI

on:
  push:
    branches: [main]
  pull_request:
  # The release runs it for its tag.
  workflow_call:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      # Tests mount file systems and create network namespaces, and their orphans must be reaped.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The checks of compatibility read the released commits.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run
