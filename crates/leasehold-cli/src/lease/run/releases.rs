//! Releases the locks of a run, and reports the store's replies.
//!
//! Only the run's own locks are released. One from `--claim` stays held, and one of an outer run is
//! left to that run. Each result becomes a *label* for the field `release` of `--report`.
//!
//! With `--min-hold`, a release starts a cooldown, so that no other host repeats the job. A run
//! whose job is unfinished skips the cooldown, so that another host can do the job.

use super::plan::RunPlan;
use super::report::RunReport;
use crate::keeper::messages::{CommandOutcome, is_abnormal_exit};
use crate::lease::acquire::LockClient;
use crate::lease::set::{Lease, LeaseSet, LeaseSource};
use crate::os::now;
use crate::os::signals::INTERRUPT;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::released::{cooldown_warning, release_label, release_text};
use crate::output::stderr::print_message;
use crate::store::notices;
use crate::store::outages::OutageReporter;
use futures_util::{StreamExt, stream};
use leasehold::internal::Notice;
use leasehold::{ClaimInfo, ClaimState, Client, Error, ErrorKind, Guard, Instant, Released};
use std::cell::Cell;
use std::future::ready;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// If the release times out, the lease expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// More concurrent releases would time out in the queue of a slow connection.
const MAX_CONCURRENT: usize = 8;

/// The usual cause of death of a command whose output is piped into `head`.
const SIGPIPE: i32 = 13;

/// A lock whose cooldown is not stored yet. Warns on drop, even if a signal cancelled the release.
struct PendingCooldown(Option<String>);

impl Drop for PendingCooldown {
    fn drop(&mut self) {
        if let Some(name) = &self.0 {
            print_message(format_args!("warning: {}", cooldown_warning(name)));
        }
    }
}

/// Releases all locks, with a `--min-hold` cooldown until `cooldown_end`. Returns false if the
/// store did not reply. A failure does not change the exit code.
pub async fn release_leases(
    set: LeaseSet,
    client: &LockClient<'_>,
    report: &mut RunReport,
    cooldown_end: Instant,
) -> bool {
    report.record_hold_end(now());
    let state = &*report;

    let starts_cooldown = !report.skips_cooldown && report.lost.is_none() && now() < cooldown_end;
    let with_cooldown = |lease: Lease| {
        let is_pending = starts_cooldown && matches!(lease.source, LeaseSource::Own(_));
        (
            lease.source,
            PendingCooldown(is_pending.then_some(lease.name)),
        )
    };
    // Collected first, so that a lock whose release never starts warns too.
    let leases = Vec::from_iter(set.into_leases().map(with_cooldown));
    let releases =
        stream::iter(leases).map(|(source, cooldown)| release(source, client, state, cooldown));

    // After the first release without a reply, the remaining locks are left to expire.
    let timed_out = Cell::new(false);
    let replies = releases
        .buffered(MAX_CONCURRENT)
        .inspect(|reply| timed_out.set(reply.is_none()));
    let labels: Vec<_> = replies
        .take_while(|_| ready(!timed_out.get()))
        .collect()
        .await;
    let labels = labels
        .into_iter()
        .flatten()
        .chain(timed_out.get().then_some("failed"));

    // Report the last of the most significant results: failed or lost, then released, then kept.
    report.release = labels.max_by_key(|label| match *label {
        "joined" | "kept" => 0,
        "released" => 1,
        _ => 2,
    });

    !timed_out.get()
}

/// Returns the notices for a run whose releases would look like ordinary ones to a monitor: it has
/// lost locks, its command was killed, terminated or timed out, or it was a leader whose command
/// failed.
pub fn exit_notices(plan: &RunPlan, set: &LeaseSet, report: &RunReport, code: Code) -> Vec<Notice> {
    let guards = set.iter().filter_map(|lease| match &lease.source {
        LeaseSource::Own(guard) => Some(guard),
        _ => None,
    });

    if report.lost.is_some() {
        // `for_loss` assumes that the loss is among the guards that it gets, and may report them
        // all. If the run also uses locks that it does not own, the loss may be among those
        // instead. Then only an own lock that has really ended is passed.
        let owns_all = set
            .iter()
            .all(|lease| matches!(lease.source, LeaseSource::Own(_)));
        return notices::for_loss(guards.filter(|guard| owns_all || guard.remaining().is_zero()));
    }

    let has_failed = ![exit::OK, Code::CTRL_C, Code::CTRL_C_FOR_JOB].contains(&code);
    let was_killed = match report.command {
        Some(CommandOutcome::Killed(signal)) => signal != SIGPIPE,
        // A shell exits with 128 plus the signal that killed its command.
        Some(CommandOutcome::Exited(code)) => {
            is_abnormal_exit(code) && ![128 + SIGPIPE, 128 + INTERRUPT].contains(&code)
        }
        _ => false,
    };

    // A kill of the command counts as a crash, and for a leader so does any failure. Neither does
    // after Ctrl-C or a signal to `leasehold`, which are deliberate.
    let has_crashed =
        (plan.request.is_candidate || was_killed) && has_failed && !report.was_signalled;
    // A signal is how a leader resigns, so it needs no explanation there.
    let was_terminated = was_killed && has_failed && !plan.request.is_candidate;
    let notice = match (report.timed_out, has_crashed, was_terminated) {
        (true, ..) => Notice::TimedOut,
        (_, true, _) => Notice::Abandoned,
        (.., true) => Notice::Terminated,
        _ => return Vec::new(),
    };

    guards.map(|guard| notice(guard.claim())).collect()
}

/// Posts the notices, unless the store is down.
pub async fn post_notices(client: &LockClient<'_>, notices: Vec<Notice>) {
    if let Some(connected) = client.connected_client()
        && !notices.is_empty()
        && !client.outages.is_down()
    {
        notices::post(connected, notices).await;
    }
}

/// Releases one lease. Returns the label for the report; `None` if the store did not reply.
async fn release(
    source: LeaseSource,
    client: &LockClient<'_>,
    report: &RunReport,
    mut cooldown: PendingCooldown,
) -> Option<&'static str> {
    let guard = match source {
        LeaseSource::Own(guard) => guard,
        LeaseSource::Resumed(guard, _) => {
            if report.lost.is_none() {
                // Detaching renews the lease, so the user's next step gets a full TTL. If it fails,
                // that step has the rest of the current lease.
                let _ = timeout(RELEASE_TIMEOUT, guard.detach()).await;
            }
            // The lock is either that of an outer run with `--on-lost warn`, or from `--claim`.
            return Some(if report.joined { "joined" } else { "kept" });
        }
        LeaseSource::Outer(_) => return Some("joined"),
    };

    let outages = &client.outages;
    let client = client.connected_client()?;

    // The library retries the release that starts a cooldown for as long as the lease lasts.
    let limit = RELEASE_TIMEOUT
        + if cooldown.0.is_some() {
            guard.remaining()
        } else {
            Duration::ZERO
        };
    let releasing = async {
        if report.skips_cooldown {
            // The guard's own release would start the `--min-hold` cooldown, so release by claim ID
            // instead. Dropping the guard afterwards has no effect.
            release_without_cooldown(client, &guard, outages).await
        } else {
            release_guard(client, guard, outages).await
        }
    };

    let result = timeout(limit, releasing).await;
    if matches!(result, Ok(Ok(Released::Released))) {
        cooldown.0 = None;
    }

    match result {
        Ok(Ok(released)) => {
            if released != Released::Released && report.lost.is_none() {
                print_message(release_text(&released));
            }
            Some(release_label(&released))
        }
        Ok(Err(error)) => {
            let reason = Fault::from(error).message;
            print_message(format_args!(
                "the lock will expire; its release failed: {reason}"
            ));
            Some("failed")
        }
        Err(_) => {
            print_message("the lock will expire; its release timed out");
            None
        }
    }
}

/// Releases the lock. During an outage the client retries the release, and this polls until the
/// claim has stopped holding the lock.
async fn release_guard(
    client: &Client,
    guard: Guard,
    outages: &OutageReporter,
) -> Result<Released, Error> {
    let name = guard.resource().clone();
    let claim = guard.claim();
    let deadline = guard.deadline();

    match guard.release().await {
        Err(error) if is_outage(&error, outages) => {}
        reply => return reply,
    }

    let is_holder =
        |info: &ClaimInfo| info.claim == Some(claim) && info.state != ClaimState::Cooldown;
    loop {
        if let Ok(inspection) = client.inspect(&name).await
            && !inspection.holders.iter().any(is_holder)
        {
            return Ok(if now() < deadline {
                Released::Released
            } else {
                Released::Expired
            });
        }

        sleep(RETRY_DELAY).await;
    }
}

/// Releases the lock as if on behalf of a dead holder, since that call sets the cooldown itself.
async fn release_without_cooldown(
    client: &Client,
    guard: &Guard,
    outages: &OutageReporter,
) -> Result<Released, Error> {
    let claimed = client.detached_hold(guard.resource(), guard.claim())?;
    let cooldown = Duration::ZERO;
    claimed
        .release_abandoned_retrying(cooldown, |error| is_outage(error, outages))
        .await
}

/// Returns true for an error that a retry may overcome, and reports the outage.
fn is_outage(error: &Error, outages: &OutageReporter) -> bool {
    let is_outage = error.kind() == ErrorKind::Unavailable;
    if is_outage {
        outages.on_failure(error);
    }
    is_outage
}
