name: ci
on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_TERM_COLOR: always

jobs:
  check:
    name: lint and test
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      OARLOCK_REQUIRE: all # a test that cannot find its tool fails here; on a developer's machine it is counted
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100.1
        with:
          components: rustfmt, clippy
      - uses: Swatinem/rust-cache@v2
      - uses: taiki-e/install-action@cargo-deny
      - run: sudo apt-get update && cut -d ' ' -f 1 .ci/packages | xargs sudo apt-get install --yes
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 # some tests make namespaces
      - run: .ci/run
      - name: the tests that need root
        run: |
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask test backup::owner::
          sudo chown --recursive "$USER" target "$HOME/.cargo" # for the step that saves the cache

  arm64:
    name: tests on arm64
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    env:
      OARLOCK_REQUIRE: all
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100.1
        with:
          components: rustfmt, clippy
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update && cut -d ' ' -f 1 .ci/packages | xargs sudo apt-get install --yes
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 # some tests make namespaces
      - run: cargo xtask test --all

  matrix:
    name: single features, prost, rustdoc, generators and example projects
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      OARLOCK_REQUIRE: all
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100.1
        with:
          components: clippy
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update && cut -d ' ' -f 1 .ci/packages | xargs sudo apt-get install --yes
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 # some tests make namespaces
      - run: cargo xtask prove matrix

  shown:
    name: what the latest release shows still works
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      OARLOCK_REQUIRE: all
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the release's examples and pages
      - uses: dtolnay/rust-toolchain@1.100.1
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update && cut -d ' ' -f 1 .ci/packages | xargs sudo apt-get install --yes
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 # some tests make namespaces
      - run: cargo xtask prove shown

  book:
    name: the manual builds as a book
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: taiki-e/install-action@v2
        with:
          tool: mdbook@0.5.4
      - run: mdbook build docs

  packages:
    name: the crates work from their tarballs
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100.1
      - uses: Swatinem/rust-cache@v2
      - run: cargo xtask release --dry-run

  macos:
    name: the README's two commands on Apple silicon
    runs-on: macos-26
    timeout-minutes: 60
    # As a newcomer does it: without packages, variables or further loopback addresses.
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100.1
      - name: cargo run, a put, and cargo xtask test beside that server
        shell: zsh -e {0}
        run: |
          cargo run &
          server=$!
          until curl --silent --fail http://127.0.0.1:2379/v3/kv/put -d '{"key":"Zm9v","value":"YmFy"}'; do
            kill -0 $server
            sleep 1
          done
          cargo xtask test
          kill $server
