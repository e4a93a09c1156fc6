//! Identifies an agent process, so that its successor can verify that it has exited.
//!
//! With this check in the agent, one implementation serves all languages. Safety does not depend on
//! it: an agent hands a claim on to another hold only after the client's own `release`, so a client
//! that has sent none can only free its own hold.

use crate::os::peer::ProcessState;
use crate::os::service::process_state;
use crate::store::stable_hash;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a process may take to exit after its connections have closed.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

static INSTANCE_ID: LazyLock<Option<String>> =
    LazyLock::new(|| Some(format!("{}:{}", std::process::id(), pid_scope()?)));

/// Returns this process's id and the scope of that id, or `None` if the scope is unknown.
pub fn id() -> Option<&'static str> {
    INSTANCE_ID.as_deref()
}

/// Returns true if that agent has certainly exited. Returns false if it is running, if its process
/// id was reused, or if it ran in another container or on another host.
pub async fn has_exited(instance: &str) -> bool {
    if id() == Some(instance) {
        return false;
    }
    let Some(pid) = visible_pid(instance) else {
        return false;
    };

    let exited = async {
        while process_state(pid) != ProcessState::Exited {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(EXIT_TIMEOUT, exited).await.is_ok()
}

/// Returns an agent's process id, if it has the same scope as ours.
fn visible_pid(instance: &str) -> Option<i32> {
    let (pid, scope) = instance.split_once(':')?;
    let (_, own_scope) = id()?.split_once(':')?;
    if scope != own_scope {
        return None;
    }
    pid.parse().ok()
}

/// Returns a string that differs between PID namespaces and between boots on Linux.
fn pid_scope() -> Option<String> {
    if !cfg!(target_os = "linux") {
        return Some(String::new());
    }

    let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    Some(stable_hash(&format!("{boot}{}", namespace.display())))
}
