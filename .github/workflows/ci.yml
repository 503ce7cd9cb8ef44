# The gate on GitHub Actions. This file has never been run: only .ci/run, which it calls, has.
name: CI
on: [push, pull_request]
permissions:
  contents: read
jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # ./test.sh installs packages of Debian 12, and the tests create namespaces and mounts.
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      # The checkout belongs to another user than the container's.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run
