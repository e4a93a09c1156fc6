//! Type-checks the dashboard's JavaScript.

use crate::processes::must_run;
use crate::tree;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

const DASHBOARD_DIR: &str = "crates/leasehold-cli/src/commands/serve/page";

const TSC_PACKAGE: &str = "typescript@5.9.3";

/// Checks the JSDoc types. Returns true if there are no type errors.
///
/// # Errors
/// Fails if the compiler is missing and `npm` cannot install it.
pub fn check_types(root: &Path) -> io::Result<bool> {
    let folder = tree::target(root).join("page");
    let stamp = folder.join("installed.txt");
    if !fs::read_to_string(&stamp).is_ok_and(|text| text == TSC_PACKAGE) {
        fs::create_dir_all(&folder)?;
        let mut install = Command::new("npm");
        install
            .args(["install", "--silent", "--no-audit", "--no-fund", "--prefix"])
            .arg(&folder);
        must_run(install.arg(TSC_PACKAGE))?;
        fs::write(&stamp, TSC_PACKAGE)?;
    }
    let mut compiler = Command::new(folder.join("node_modules/.bin/tsc"));
    Ok(compiler
        .arg("--project")
        .arg(root.join(DASHBOARD_DIR))
        .status()?
        .success())
}
