//! `leasehold demo --dashboard`: repeats the last sale slowly, while `leasehold serve` shows its lock.

use super::LOCK_AND_FENCE;
use crate::os;
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stdout::print;
use crate::stress::sale::{SalePlan, run_sale};
use nix::sys::signal::SigSet;
use std::io;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::process::Child;

const INVITATION: &str = "
The sale goes on slowly, with the lock and the fence, until you press Ctrl-C.
The dashboard shows the holder, the queue behind it, and each hand-off. Now and
then buyer 2 is killed and buyer 3 is paused, on purpose. Their leases expire,
so the dashboard reports lost locks.
";

/// A person can follow holds of this length, and an open dashboard polls twice during each.
const THINK_DELAY: Duration = Duration::from_secs(1);

/// The dashboard can tell an expiry from a release only if a poll sees the last third of the lease.
const TTL: Duration = Duration::from_secs(8);

/// Keeps a sale to about a minute, so that its faults come soon.
const MAX_STOCK: u64 = 40;

/// Tries to listen at `listen`, so that a wrong or busy address is reported before the sales.
///
/// # Errors
/// Bad usage if the address cannot be used.
pub fn check_address(listen: &str) -> Result<(), Fault> {
    TcpListener::bind(listen).map(drop).map_err(|error| {
        Fault::usage(format!(
            "--listen {listen}: {error}; name a free address and port, such as 127.0.0.1:9465"
        ))
    })
}

/// Serves the dashboard at `listen`, and sells until a signal arrives or the dashboard fails.
///
/// # Errors
/// A store error, a sale that was not exact, or the signal that ended the demo.
pub async fn serve_while_selling(plan: &SalePlan<'_>, listen: &str) -> Result<Code, Fault> {
    print(INVITATION)?;
    let mut server = start_server(plan, listen).map_err(os_fault)?;

    let slow_plan = SalePlan {
        has_named_buyers: true,
        ttl: TTL,
        think_delay: THINK_DELAY,
        stock: plan.stock.min(MAX_STOCK),
        // The buyers of one process would pass the lock on in memory, where no monitor sees it.
        buyers: 1,
        ..*plan
    };

    let result = tokio::select! {
        // The server has printed why it failed.
        status = server.wait() => {
            let code = status.map_err(os_fault)?.code();
            Ok(code.map_or(exit::UNAVAILABLE, Code::new))
        }
        fault = keep_selling(&slow_plan) => Err(fault),
    };

    // The server must be gone before the lock file is removed, or it could create another.
    let _ = server.kill().await;
    result
}

fn start_server(plan: &SalePlan<'_>, listen: &str) -> io::Result<Child> {
    let mut command = Command::new(os::own_executable());
    command
        .arg0("leasehold")
        .args(["serve", plan.name, &format!("--listen={listen}")])
        .arg(format!("--link-view=lock={}", plan.name))
        .env("LEASEHOLD_URL", plan.store.url().text())
        .env_remove("LEASEHOLD_FALLBACK")
        .stdin(Stdio::null());

    // The server inherits the blocked signals, so only this process reacts to Ctrl-C.
    os::before_exec(&mut command, SigSet::thread_get_mask()?, || {});
    tokio::process::Command::from(command).spawn()
}

async fn keep_selling(plan: &SalePlan<'_>) -> Fault {
    loop {
        let report = match run_sale(plan, LOCK_AND_FENCE.mode).await {
            Ok(report) => report,
            Err(fault) => return fault,
        };

        if !report.ok {
            let message = super::summary::describe_failure(&report, plan.stock);
            return Fault::new(exit::VIOLATED, message);
        }
    }
}
