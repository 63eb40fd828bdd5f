name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_TERM_COLOR: always

jobs:
  crash:
    name: kill -9, many rounds
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { members: 1, rounds: 200 }
          - { members: 3, rounds: 100 }
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100.1
      - uses: Swatinem/rust-cache@v2
      # The seed of the day is printed; `cargo xtask prove crashes --seed S` repeats the choices it makes.
      - run: cargo xtask prove crashes --members ${{ matrix.members }} --rounds ${{ matrix.rounds }} --seed "$(date +%Y%m%d)"
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: crash-${{ matrix.members }}
          path: target/oarlock-tests/

  prove:
    name: prove ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      OARLOCK_REQUIRE: all # a part that cannot find its program fails
    strategy:
      fail-fast: false
      matrix:
        part: [planted, upgrade, features, long, delays, schedules, mistakes, hosts, states, disks, programs, requests, soak, etcd, backups, procedures, patroni, docker, kubernetes, prometheus]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # `upgrade` builds the latest release
      - uses: dtolnay/rust-toolchain@1.100.1
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update && cut -d ' ' -f 1 .ci/packages | xargs sudo apt-get install --yes
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 # some tests make namespaces
      - if: matrix.part == 'etcd' || matrix.part == 'procedures'
        name: etcd 3.5.30 (with Ubuntu's older one, the comparisons of users and of procedures are skipped)
        working-directory: ${{ runner.temp }}
        run: |
          release=https://github.com/etcd-io/etcd/releases/download/v3.5.30
          curl --fail --location --remote-name-all "$release/etcd-v3.5.30-linux-amd64.tar.gz" "$release/SHA256SUMS"
          sha256sum --check --ignore-missing SHA256SUMS
          tar --extract --gzip --file etcd-v3.5.30-linux-amd64.tar.gz
          echo "$PWD/etcd-v3.5.30-linux-amd64" >> "$GITHUB_PATH"
      - if: matrix.part == 'patroni'
        run: sudo apt-get install --yes patroni postgresql
      - if: matrix.part == 'kubernetes'
        run: |
          "$CONDA/bin/conda" create --yes --prefix "$RUNNER_TEMP/kubernetes" --override-channels --channel conda-forge kubernetes-server=1.34
          echo "$RUNNER_TEMP/kubernetes/bin" >> "$GITHUB_PATH"
      - if: matrix.part == 'prometheus'
        run: sudo apt-get install --yes prometheus
      - if: matrix.part == 'disks'
        name: cargo xtask prove disks, as root
        run: |
          sudo apt-get install --yes e2fsprogs xfsprogs btrfs-progs
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask prove disks
          sudo chown --recursive "$USER" target "$HOME/.cargo" # for the step that saves the cache
      - if: matrix.part == 'planted' || matrix.part == 'upgrade'
        run: cargo xtask ${{ matrix.part }}
      - if: matrix.part != 'disks' && matrix.part != 'planted' && matrix.part != 'upgrade'
        run: cargo xtask prove ${{ matrix.part }}

  fuzz:
    name: all fuzz targets
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100.1
      - run: cargo xtask fuzz --seconds 300
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: fuzz
          path: tests/fuzz/artifacts/

  benchmarks:
    name: the benchmarks compile
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@1.100.1
      - run: sudo apt-get update && cut -d ' ' -f 1 .ci/packages | xargs sudo apt-get install --yes
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 # some tests make namespaces
      - run: cargo check --locked --workspace --manifest-path tests/bench/Cargo.toml

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: taiki-e/install-action@cargo-deny
      - run: cargo deny --workspace check

  latest:
    name: newest dependencies, newest Rust
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: dtolnay/rust-toolchain@stable
      - run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0 # some tests make namespaces
      - run: cargo update
      - run: cargo test --workspace --no-fail-fast
