name: release
on:
  push:
    tags: ["v*"]

permissions:
  contents: write

env:
  CARGO_TERM_COLOR: always

jobs:
  binary:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: dtolnay/rust-toolchain@1.95.0
      - name: the tag is the version of the workspace
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: cargo build --locked --profile dist --package oarlock-server --bin oarlock
      - name: pack
        run: |
          name="oarlock-${GITHUB_REF_NAME}-x86_64-linux"
          mkdir "$name"
          cp target/dist/oarlock README.md LICENSE-APACHE LICENSE-MIT crates/server/CHANGELOG.md "$name"
          tar --create --gzip --file "$name.tar.gz" "$name"
          sha256sum "$name.tar.gz" > "$name.tar.gz.sha256"
      # A maintainer publishes the crates with `cargo xtask release --publish`: see docs/releasing.md.
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --draft --generate-notes oarlock-*.tar.gz*
        env:
          GH_TOKEN: ${{ github.token }}
