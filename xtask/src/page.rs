//! Type-checks the dashboard's JavaScript.

use crate::processes::succeed;
use crate::tree;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

const PAGE: &str = "crates/leasehold-cli/src/commands/serve/page";

const COMPILER: &str = "typescript@5.9.3";

/// Checks the JSDoc types. Returns true if there are no type errors.
///
/// # Errors
/// Fails if the compiler is missing and `npm` cannot install it.
pub fn check_types(root: &Path) -> io::Result<bool> {
    let folder = tree::target(root).join("page");
    let installed = folder.join("installed.txt");
    if !fs::read_to_string(&installed).is_ok_and(|installed| installed == COMPILER) {
        fs::create_dir_all(&folder)?;
        let mut install = Command::new("npm");
        install.args(["install", "--silent", "--no-audit", "--no-fund", "--prefix"]).arg(&folder);
        succeed(install.arg(COMPILER))?;
        fs::write(&installed, COMPILER)?;
    }
    let mut compiler = Command::new(folder.join("node_modules/.bin/tsc"));
    Ok(compiler.arg("--project").arg(root.join(PAGE)).status()?.success())
}
