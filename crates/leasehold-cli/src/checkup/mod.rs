//! The checks of a store and of this host, and their report, for `doctor` and `serve`.

#[cfg_attr(target_os = "linux", path = "host/mod.rs")]
#[cfg_attr(windows, path = "host/windows.rs")]
#[cfg_attr(not(any(target_os = "linux", windows)), path = "host/other.rs")]
mod host;
pub mod report;

use crate::os::new_runtime;
use crate::output::fault::{Fault, os_fault};
use crate::store::Store;
use leasehold::diagnose::{Finding, diagnose_parsed};

/// Checks the store and this host, blocking for a few seconds. `read_only` skips checks that write.
///
/// # Errors
/// Fails if nothing could be checked.
pub fn run_checks(store: &Store, read_only: bool) -> Result<Vec<Finding>, Fault> {
    let runtime = new_runtime().map_err(os_fault)?;
    let checks = diagnose_parsed(store.current_url(), store.fallback().cloned(), read_only);
    let mut findings = runtime.block_on(checks)?;

    findings.extend(host::checks());
    Ok(findings)
}
