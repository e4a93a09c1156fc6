# Each published package must build from its own files.
packages=(leasehold leasehold-cli leasehold-core leasehold-wire)

# A folder of its own has no package of an earlier run. In the shared build directory, this command
# would also replace the binary that other tests are running, whatever the target directory is.
unset CARGO_BUILD_BUILD_DIR
cargo package --quiet "${packages[@]/#/--package=}" --allow-dirty --manifest-path "$CHECKOUT/Cargo.toml" --target-dir "$PWD"
for package in "${packages[@]}"; do
  test "$(tar -tf package/$package-[0-9]*.crate | grep -c /LICENSE-)" = 2
  test "$(tar -xOf package/$package-[0-9]*.crate --wildcards '*/Cargo.toml' | grep -cE '^(license|repository|documentation) =')" = 3
done
