name: release
on:
  push:
    tags: ["v*"]
  workflow_dispatch: # a rehearsal, which drafts no release

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  CARGO_TERM_COLOR: always

jobs:
  binary:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # Linking against the runner's own, newer glibc could raise the version that the binary needs.
    container: rust:1.100.1-bookworm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - name: the tag is the version of the workspace
        if: github.ref_type == 'tag'
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: cargo build --locked --profile dist --package oarlock-server --bin oarlock
      - name: glibc 2.34 is enough
        run: |
          needed=$(readelf --version-info target/dist/oarlock | grep -o 'GLIBC_[0-9][0-9.]*' | sort -V | tail -n 1)
          echo "The binary needs $needed."
          printf '%s\n' "$needed" GLIBC_2.34 | sort -V --check
      - name: the server starts, stores a key and stops
        timeout-minutes: 3
        run: |
          target/dist/oarlock --data-dir "$RUNNER_TEMP/data" &
          server=$!
          url=http://127.0.0.1:2379
          curl -fsS --retry 60 --retry-delay 1 --retry-all-errors "$url/readyz"
          curl -fsS "$url/v3/kv/put" --data '{"key": "Ym9hdA==", "value": "b2Fy"}'
          curl -fsS "$url/v3/kv/range" --data '{"key": "Ym9hdA=="}' | grep '"value":"b2Fy"'
          kill "$server"
          wait "$server"
      - name: pack
        run: |
          name="oarlock-${GITHUB_REF_NAME//\//-}-$(uname -m)-linux"
          mkdir -p "$name/docs"
          cp target/dist/oarlock README.md LICENSE-APACHE LICENSE-MIT "$name"
          docs/deploy/licenses/generate "$name/THIRD-PARTY-LICENSES"
          cp -r docs/CHANGELOG.md docs/deploy docs/operate "$name/docs"
          tar --create --gzip --owner=0 --group=0 --file "$name.tar.gz" "$name"
          sha256sum "$name.tar.gz" > "$name.tar.gz.sha256"
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: oarlock-*.tar.gz*
          if-no-files-found: error

  compose:
    needs: binary
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: ${{ matrix.runner }}
      - name: unpack
        run: |
          sha256sum --check oarlock-*.sha256
          tar --extract --strip-components=1 --file oarlock-*.tar.gz
      - run: docker build -f docs/deploy/Dockerfile -t localhost/oarlock:local --build-arg BINARY=prebuilt .
      - run: docker compose -f docs/deploy/compose.yaml up --wait --wait-timeout 120
      - if: failure()
        run: docker compose -f docs/deploy/compose.yaml logs

  draft:
    if: github.event_name == 'push'
    needs: compose
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      # A maintainer publishes the crates with `cargo xtask release --publish`: see docs/releasing.md.
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --draft --generate-notes oarlock-*.tar.gz*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
