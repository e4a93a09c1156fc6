//! The environment variables by which a service manager such as systemd addresses one process.
//!
//! A service ignores its sockets and its watchdog if these variables hold another pid. So they must
//! hold the command's pid, as if the manager had started it.

use rustix::process::getppid;
use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;

const PID_VARIABLES: [&CStr; 3] = [c"LISTEN_PID", c"WATCHDOG_PID", c"SYSTEMD_EXEC_PID"];

/// Returns the variables that hold the pid of `leasehold`, the parent of this keeper.
pub fn variables_naming_parent() -> Vec<&'static CStr> {
    let Some(parent) = getppid() else {
        return Vec::new();
    };

    let parent = parent.as_raw_nonzero().to_string();
    let names_parent = |name: &&CStr| {
        let value = std::env::var_os(OsStr::from_bytes(name.to_bytes()));
        value.is_some_and(|value| value == *parent)
    };
    PID_VARIABLES.into_iter().filter(names_parent).collect()
}
