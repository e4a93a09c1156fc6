# Precedes each `dist_*.sh`. The packers write into the checkout, which other tests are using, so
# they run in a clone.
unset LEASEHOLD_PROGRAM LEASEHOLD_AGENT
compiled=$HOME/pip-install-git/fresh/bin/leasehold
git clone --quiet "$SOURCE" leasehold
mkdir app
cd app

# Builds a package, runs the commands that it prints, and deletes the clone with the package.
install_as_printed() {
  CARGO_MANIFEST_DIR=$(realpath ../leasehold/xtask) CARGO_TARGET_DIR=target \
    "$XTASK" dist "$1" --binary "$compiled" >../printed
  eval "$(sed -n 's/^\$ //p' ../printed)"
  rm -rf ../leasehold
}
