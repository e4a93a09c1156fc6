# Each package must build from its own files. A folder of its own has no package of an earlier run.
cargo package --quiet --workspace --exclude leasehold-bench --exclude leasehold-features --exclude xtask --allow-dirty --manifest-path "$CHECKOUT/Cargo.toml" --target-dir "$PWD"
for package in leasehold leasehold-cli leasehold-core leasehold-wire; do
  test "$(tar -tf package/$package-[0-9]*.crate | grep -c /LICENSE-)" = 2
  test "$(tar -xOf package/$package-[0-9]*.crate --wildcards '*/Cargo.toml' | grep -cE '^(license|repository|documentation) =')" = 3
done
