name: Install Rust
description: Selects the pinned toolchain, so that the Linux binaries of a release are built like the tested ones.

runs:
  using: composite
  steps:
    - run: |
        version=$(< .ci/rust-version)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt \
          --target aarch64-unknown-linux-musl,x86_64-unknown-linux-musl
        rustup default "$version"
      shell: bash
