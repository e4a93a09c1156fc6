//! The checks of a store and of this host, and their report, for `doctor` and `serve`.

#[cfg_attr(target_os = "linux", path = "host/mod.rs")]
#[cfg_attr(not(target_os = "linux"), path = "host/other.rs")]
mod host;
pub mod report;

use crate::os::runtime;
use crate::output::fault::{Fault, refused};
use crate::store::Store;
use leasehold::diagnose::{Finding, diagnose};

/// Checks the store and this host. Blocks for some seconds.
///
/// # Errors
/// The reason why nothing could be checked.
pub fn checks(store: &Store) -> Result<Vec<Finding>, Fault> {
    let runtime = runtime().map_err(refused)?;
    let mut findings = runtime.block_on(diagnose(store.url(), store.fallback()))?;
    findings.extend(host::checks());
    Ok(findings)
}
