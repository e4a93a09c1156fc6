echo '{}' >package.json
install_as_printed node

# A team's CI has only the committed files. npm 10 would accept a lock file with missing packages.
rm -r node_modules
npx --yes npm@11 ci --cache ../empty-cache --no-audit
PATH=/nowhere "$(command -v node)" --eval \
  'require("leasehold-lock").connect("memory:").using("x", (lock) => console.log("token", lock.token))'
