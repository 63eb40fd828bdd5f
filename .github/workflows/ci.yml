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
        with:
          components: clippy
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
    steps:
      - uses: actions/checkout@v6
      - uses: dtolnay/rust-toolchain@1.95.0
      - uses: Swatinem/rust-cache@v2
      - name: protoc 3.x (raft-proto bundles none for Apple silicon, raft-rs issue 535)
        working-directory: ${{ runner.temp }}
        run: |
          curl --fail --location --output protoc.zip https://github.com/protocolbuffers/protobuf/releases/download/v21.12/protoc-21.12-osx-aarch_64.zip
          echo "96839af0caed64352442fc8236f4bdf7c1cd6efcfaa98fa5db37307a73fc7c70  protoc.zip" | shasum --algorithm 256 --check
          unzip -q protoc.zip -d protoc
          echo "$PWD/protoc/bin" >> "$GITHUB_PATH"
      - run: cargo build --locked --workspace
      - name: the loopback addresses of the members in the tests of TLS
        run: sudo ifconfig lo0 alias 127.0.0.2 && sudo ifconfig lo0 alias 127.0.0.3
      - run: cargo test --locked -p oarlock-wal -p oarlock-membership -p oarlock-tls -p oarlock-transport
