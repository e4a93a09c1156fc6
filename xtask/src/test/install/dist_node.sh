echo '{}' >package.json
install_as_printed node

# A team's CI has only the committed files. npm 10 would accept a lock file with missing packages.
rm -r node_modules
npx --yes npm@11 ci --cache ../empty-cache --no-audit
PATH=/nowhere "$(command -v node)" --eval \
  'require("leasehold-lock").connect("memory:").using("x", (lock) => console.log("token", lock.token))'

# On a teammate's other platform, npm must skip the binary instead of failing.
echo 'Object.defineProperty(process, "arch", { value: "riscv64" });' >../other-platform.cjs
NODE_OPTIONS="--require ../other-platform.cjs" npm ci --no-audit
test "$(ls node_modules)" = leasehold-lock
