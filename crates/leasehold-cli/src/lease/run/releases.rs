//! Releases the locks of a run, and reports the store's answers.

use crate::lease::Lease;
use crate::lease::acquire::Granted;
use crate::lease::run::report::RunReport;
use crate::lease::set::LeaseSet;
use crate::os::now;
use crate::output::fault::Fault;
use crate::output::released::{sentence, word};
use crate::output::stderr::print_message;
use crate::store::client::disconnect;
use crate::store::outages::Outages;
use leasehold::{ClaimInfo, ClaimState, Client, Error, ErrorKind, Guard, Released};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the release may take. If it fails, the lease ends by itself.
const FAREWELL: Duration = Duration::from_secs(5);

/// The pause before a silent store is asked again.
const RETRY: Duration = Duration::from_millis(100);

/// Releases all locks, one after the other.
pub async fn release_leases(set: LeaseSet, report: &mut RunReport) {
    for held in set.leases {
        let before = report.release.take();
        release_lease(held.lease, report).await;
        report.keep_worse_release(before);
    }
}

/// Releases the lease. If that fails, the command's own exit code stands.
async fn release_lease(lease: Lease, report: &mut RunReport) {
    report.not_held(now());
    match lease {
        Lease::Own { granted, .. } => release_own(granted, report).await,
        Lease::Detached(detached) => {
            report.release = Some(if report.joined { "joined" } else { "kept" }.into());
            disconnect(detached.leave(report.lost.is_some()).await).await;
        }
        Lease::Outer(_) => report.release = Some("joined".into()),
    }
}

async fn release_own(granted: Granted, report: &mut RunReport) {
    let Granted { client, guard, outages } = granted;
    let opens = report.leaves_open;
    let released = timeout(FAREWELL, async {
        if opens {
            // The guard's own release would close the lock. It finds nothing to release any more.
            release_open(&client, &guard, &outages).await
        } else {
            release_guard(&client, guard, &outages).await
        }
    });
    let released = released.await;
    let is_answered = released.is_ok();
    report.release = Some(match released {
        Ok(Ok(released)) => {
            if released != Released::Released && report.lost.is_none() {
                print_message(sentence(&released));
            }
            word(&released).into()
        }
        Ok(Err(error)) => {
            let why = Fault::from(error).message;
            print_message(format_args!("the lock ends by itself; its release failed: {why}"));
            "failed".into()
        }
        Err(_) => {
            print_message("the lock ends by itself; its release was not answered");
            "failed".into()
        }
    });
    if is_answered {
        disconnect(client).await;
    }
}

/// Releases the lock. If the store does not answer, the client repeats the release. Then this waits
/// until the store says that the claim holds no more.
async fn release_guard(
    client: &Client,
    guard: Guard,
    outages: &Outages,
) -> Result<Released, Error> {
    let (name, claim, deadline) = (guard.resource().clone(), guard.claim(), guard.deadline());
    match guard.release().await {
        Err(error) if error.kind() == ErrorKind::Unavailable => outages.failed(&error),
        answer => return answer,
    }
    let holds = |info: &ClaimInfo| info.claim == Some(claim) && info.state != ClaimState::Cooldown;
    loop {
        if let Ok(seen) = client.inspect(&name).await
            && !seen.holders.iter().any(holds)
        {
            return Ok(if now() < deadline { Released::Released } else { Released::Expired });
        }
        sleep(RETRY).await;
    }
}

/// Releases the lock of a job that is not done, so that `--min-hold` does not keep others out.
async fn release_open(
    client: &Client,
    guard: &Guard,
    outages: &Outages,
) -> Result<Released, Error> {
    let claimed = client.claimed(guard.resource(), guard.claim())?;
    let mut is_repeated = false;
    loop {
        match claimed.release_abandoned(Duration::ZERO).await {
            Err(error) if error.kind() == ErrorKind::Unavailable => outages.failed(&error),
            // Only the answer to the release before was lost.
            Ok(Released::Gone) if is_repeated => return Ok(Released::Released),
            answer => return answer,
        }
        is_repeated = true;
        sleep(RETRY).await;
    }
}
