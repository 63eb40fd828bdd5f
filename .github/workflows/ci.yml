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
      - uses: actions/checkout@v6
      - uses: dtolnay/rust-toolchain@1.95.0
        with:
          components: rustfmt, clippy
      - uses: Swatinem/rust-cache@v2
      - uses: taiki-e/install-action@cargo-deny
      - run: sudo apt-get update && cut -d ' ' -f 1 .ci/packages | xargs sudo apt-get install --yes
      - run: .ci/run

  arm64:
    name: tests on arm64
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 60
    env:
      OARLOCK_REQUIRE: all
    steps:
      - uses: actions/checkout@v6
      - uses: dtolnay/rust-toolchain@1.95.0
        with:
          components: rustfmt, clippy
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update && cut -d ' ' -f 1 .ci/packages | xargs sudo apt-get install --yes
      - run: cargo xtask test --all

  matrix:
    name: single features, prost, rustdoc, generators and example projects
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      OARLOCK_REQUIRE: all
    steps:
      - uses: actions/checkout@v6
      - uses: dtolnay/rust-toolchain@1.95.0
        with:
          components: clippy
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update && cut -d ' ' -f 1 .ci/packages | xargs sudo apt-get install --yes
      - run: cargo xtask prove matrix

  book:
    name: the manual builds as a book
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
      - uses: taiki-e/install-action@v2
        with:
          tool: mdbook@0.5.2
      - run: mdbook build docs

  semver:
    name: the released API is kept
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    env:
      OARLOCK_REQUIRE: all
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the last release is the baseline
      - uses: dtolnay/rust-toolchain@1.95.0
      - uses: Swatinem/rust-cache@v2
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-semver-checks@0.51.0 # it must read the JSON that this toolchain's rustdoc writes
      - run: sudo apt-get update && sudo apt-get install --yes protobuf-compiler
      - run: cargo xtask semver

  packages:
    name: the crates work from their tarballs
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: dtolnay/rust-toolchain@1.95.0
      - uses: Swatinem/rust-cache@v2
      - run: cargo xtask release --dry-run

  msrv:
    name: builds with the stated Rust
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: dtolnay/rust-toolchain@1.89.0
      - uses: Swatinem/rust-cache@v2
      - run: cargo check --locked --workspace

  macos:
    name: builds on Apple silicon, and tests its log there
    runs-on: macos-26
    timeout-minutes: 45
    env:
      PROTOC: ${{ github.workspace }}/.cargo/protoc-wrapper # raft-proto bundles no protoc for Apple silicon
    steps:
      - uses: actions/checkout@v6
      - uses: dtolnay/rust-toolchain@1.95.0
      - uses: Swatinem/rust-cache@v2
      - run: brew install protobuf
      - run: cargo build --locked --workspace
      - name: the loopback addresses of the members in the tests of TLS
        run: sudo ifconfig lo0 alias 127.0.0.2 && sudo ifconfig lo0 alias 127.0.0.3
      - run: cargo test --locked -p oarlock-wal -p oarlock-membership -p oarlock-tls -p oarlock-transport
