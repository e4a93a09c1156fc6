//! Lookups of host names, at most one at a time for each name.
//!
//! The system's resolver blocks, and cannot be cancelled. While the first name server is down, each
//! lookup takes 5 s, which outlasts most requests. So a lookup has its own thread, and a retry joins
//! the one that is running. No result is cached: an old address may lead to a former primary.

use super::{Runtime, Unpoisoned, boottime};
use leasehold_core::Instant;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, process};
use tokio::sync::watch;

/// The lookups that are running, or whose result no caller has received.
static LOOKUPS: Mutex<Vec<Arc<Lookup>>> = Mutex::new(Vec::new());

/// How long a result waits for its first caller. A lookup may end in the pause between two
/// attempts, and without this the second would have to start again.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// From this age on, messages name a lookup as the cause of a delay.
const SLOW_LOOKUP_LIMIT: Duration = Duration::from_millis(500);

struct Lookup {
    host: String,
    /// A forked process inherits the list, but not the threads.
    process_id: u32,
    started_at: Instant,
    outcome: watch::Sender<Option<Outcome>>,
}

#[derive(Clone)]
struct Outcome {
    addresses: Result<Vec<SocketAddr>, String>,
    finished_at: Instant,
}

/// Returns the addresses of `host` in the system's order, with the port 0.
///
/// # Errors
/// `NotFound` if the lookup fails, and the system's error if it cannot create a thread.
///
/// # Cancel safety
/// The lookup continues for the next caller.
pub(crate) async fn look_up(host: &str) -> io::Result<Vec<SocketAddr>> {
    let lookup = join_or_start(host)?;
    let mut outcomes = lookup.outcome.subscribe();
    let outcome = outcomes.wait_for(Option::is_some).await.ok();
    let outcome = outcome
        .and_then(|outcome| outcome.clone())
        .expect("the lookup owns the sender");

    LOOKUPS
        .locked()
        .retain(|other| !Arc::ptr_eq(other, &lookup));
    outcome
        .addresses
        .map_err(|cause| io::Error::new(io::ErrorKind::NotFound, cause))
}

fn join_or_start(host: &str) -> io::Result<Arc<Lookup>> {
    let now = boottime();
    let mut lookups = LOOKUPS.locked();
    lookups.retain(|lookup| lookup.is_usable(now));
    if let Some(running) = lookups.iter().find(|lookup| lookup.host == host) {
        return Ok(Arc::clone(running));
    }

    let lookup = Arc::new(Lookup {
        host: host.to_owned(),
        process_id: process::id(),
        started_at: now,
        outcome: watch::Sender::new(None),
    });
    let running = Arc::clone(&lookup);
    Runtime::thread("leasehold-lookup", move || running.run())?;

    lookups.push(Arc::clone(&lookup));
    Ok(lookup)
}

/// Describes the oldest lookup that this process is waiting for, if it is slow. For messages.
pub fn slow_lookup() -> Option<String> {
    let lookups = LOOKUPS.locked();
    let oldest = lookups.iter().find(|lookup| lookup.is_running())?;
    let age = boottime().since(oldest.started_at);
    (age >= SLOW_LOOKUP_LIMIT).then(|| describe_delay(&oldest.host))
}

/// Says that the lookup of `host` is still running.
pub(crate) fn describe_delay(host: &str) -> String {
    format!("the DNS lookup of {host} has not finished: check this host's name servers")
}

impl Lookup {
    fn run(&self) {
        let found = (&*self.host, 0).to_socket_addrs();
        self.outcome.send_replace(Some(Outcome {
            addresses: found.map(Vec::from_iter).map_err(|error| error.to_string()),
            finished_at: boottime(),
        }));
    }

    fn is_running(&self) -> bool {
        self.process_id == process::id() && self.outcome.borrow().is_none()
    }

    fn is_usable(&self, now: Instant) -> bool {
        let is_fresh = |outcome: &Outcome| now.since(outcome.finished_at) < HANDOVER_TIMEOUT;
        self.process_id == process::id() && self.outcome.borrow().as_ref().is_none_or(is_fresh)
    }
}
