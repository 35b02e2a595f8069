# The stages of `make test` and `make ci`, as parallel jobs. This workflow has never run.
name: test
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: '17 4 * * 1' # vulnerabilities are found in code that has not changed
permissions:
  contents: read
jobs:
  make:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: quick, make: test}
          - {name: unit, make: "ci STEP='unit integration'"}
          - {name: kernel, make: "ci STEP='kernel stress'"}
          - {name: e2e, make: ci STEP=e2e}
          - {name: vm, make: "ci STEP='vm oracle'"}
          - {name: race, make: ci STEP=race}
          - {name: lint, make: ci STEP=lint}
          - {name: vuln, make: vuln}
    runs-on: ubuntu-latest
    timeout-minutes: 45
    container:
      image: debian:12
      # The tests make namespaces and cgroups, and containerd needs a folder that is not on an overlay.
      options: --privileged --init --volume /tmp
    steps:
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git make zstd
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # A cache cannot be updated, so it changes with the dependencies, which are most of what is compiled.
      - uses: actions/cache@v4
        with:
          path: |
            ~/go/pkg/mod
            ~/.cache/go-build
            ~/.cache/staticcheck
          key: go-${{ matrix.name }}-${{ hashFiles('go.mod', '**/go.sum') }}
          restore-keys: go-${{ matrix.name }}-
      - run: git config --global --add safe.directory "$PWD" && make setup && make ${{ matrix.make }}
