//! Lookups of host names, at most one at a time for each name.
//!
//! The system's resolver blocks, and cannot be cancelled. While the first name server is down, each
//! lookup takes 5 s, which outlasts most requests. So a lookup has its own thread, and a retry joins
//! the one that is running. If only a packet was lost, asking again would be quicker, so a slow
//! lookup starts a second thread, its *rival*. No result is cached: an old address may lead to a
//! former primary.

use super::{Runtime, Unpoisoned, boottime};
use leasehold_core::Instant;
use std::cell::OnceCell;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, process};
use tokio::sync::watch;

/// The lookups that have a thread, or whose result no caller has received.
static LOOKUPS: Mutex<Vec<Arc<Lookup>>> = Mutex::new(Vec::new());

/// How long a result waits for its first caller. A lookup may end in the pause between two
/// attempts, and without this the second would have to start again.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// From this age on, messages name a lookup as the cause of a delay.
const SLOW_LOOKUP_LIMIT: Duration = Duration::from_millis(500);

/// How long a lookup runs before it gets a rival, or replaces one that has failed.
const RIVAL_DELAY: Duration = Duration::from_secs(2);

/// This includes a thread that has lost against its rival, and has not returned yet.
const MAX_THREADS_PER_NAME: usize = 2;

thread_local! {
    /// On a driver thread, the lookups of its client.
    static DRIVER_LOOKUPS: OnceCell<ClientLookups> = const { OnceCell::new() };
}

/// The lookups that one client has asked for. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ClientLookups(Arc<Mutex<Vec<Arc<Lookup>>>>);

impl ClientLookups {
    /// Describes this client's oldest pending lookup, if it is slow. For messages.
    pub fn describe_slow(&self) -> Option<String> {
        describe_oldest(&self.0.locked())
    }

    /// True if this client has asked for the addresses of `host`, and they are not known yet.
    pub(crate) fn is_pending(&self, host: &str) -> bool {
        let lookups = self.0.locked();
        lookups
            .iter()
            .any(|lookup| lookup.host == host && lookup.is_pending())
    }

    /// Joins the lookup of `host`, or starts one.
    ///
    /// # Errors
    /// Fails if the system cannot create a thread.
    pub(crate) fn join(&self, host: &str) -> io::Result<Arc<Lookup>> {
        let lookup = join_or_start(host)?;
        lookup.start_rival_if_due();

        let mut joined = self.0.locked();
        joined.retain(|other| other.is_pending() && !Arc::ptr_eq(other, &lookup));
        joined.push(Arc::clone(&lookup));
        Ok(lookup)
    }

    /// Makes these the lookups that [`slow_lookup_of_driver`] describes on the calling thread.
    pub(super) fn assign_to_thread(self) {
        DRIVER_LOOKUPS.with(|lookups| {
            lookups.get_or_init(|| self);
        });
    }
}

/// Describes the oldest lookup that this process is waiting for, if it is slow. For the messages of
/// a process that has one store.
pub fn slow_lookup() -> Option<String> {
    describe_oldest(&LOOKUPS.locked())
}

/// Like [`ClientLookups::describe_slow`], for the client whose driver thread is calling. That thread
/// runs all timeouts, also those of the core's state machines, which know no client.
pub(crate) fn slow_lookup_of_driver() -> Option<String> {
    let described = DRIVER_LOOKUPS.try_with(|lookups| lookups.get()?.describe_slow());
    described.ok().flatten()
}

fn describe_oldest(lookups: &[Arc<Lookup>]) -> Option<String> {
    let oldest = lookups
        .iter()
        .filter(|lookup| lookup.is_pending())
        .min_by_key(|lookup| lookup.started_at)?;
    let age = boottime().since(oldest.started_at);
    (age >= SLOW_LOOKUP_LIMIT).then(|| describe_delay(&oldest.host))
}

/// Says that the lookup of `host` is still running.
pub(crate) fn describe_delay(host: &str) -> String {
    format!("the DNS lookup of {host} has not finished: check this host's name servers")
}

fn join_or_start(host: &str) -> io::Result<Arc<Lookup>> {
    let now = boottime();
    let mut lookups = LOOKUPS.locked();
    lookups.retain(|lookup| lookup.can_be_joined(now) || lookup.thread_count() > 0);
    let is_wanted = |lookup: &&Arc<Lookup>| lookup.host == host && lookup.can_be_joined(now);
    if let Some(running) = lookups.iter().find(is_wanted) {
        return Ok(Arc::clone(running));
    }

    let lookup = Arc::new(Lookup {
        host: host.to_owned(),
        process_id: process::id(),
        started_at: now,
        threads: Mutex::new(Threads {
            has_first: true,
            has_rival: false,
            last_started_at: now,
        }),
        outcome: watch::Sender::new(None),
    });
    lookup.start_thread(Role::First)?;

    lookups.push(Arc::clone(&lookup));
    Ok(lookup)
}

/// One lookup, which all its callers share.
#[derive(Debug)]
pub(crate) struct Lookup {
    host: String,
    /// A forked process inherits the list, but not the threads.
    process_id: u32,
    started_at: Instant,
    threads: Mutex<Threads>,
    outcome: watch::Sender<Option<Outcome>>,
}

/// The threads of a lookup that have not returned.
#[derive(Debug)]
struct Threads {
    has_first: bool,
    has_rival: bool,
    last_started_at: Instant,
}

#[derive(Clone, Copy)]
enum Role {
    First,
    Rival,
}

#[derive(Debug)]
struct Outcome {
    addresses: Result<Vec<SocketAddr>, String>,
    finished_at: Instant,
    is_received: bool,
}

impl Lookup {
    /// Returns the addresses in the system's order, with the port 0.
    ///
    /// # Errors
    /// `NotFound` once each thread has failed.
    ///
    /// # Cancel safety
    /// The lookup continues for the next caller.
    pub(crate) async fn addresses(&self) -> io::Result<Vec<SocketAddr>> {
        let mut outcomes = self.outcome.subscribe();
        let has_outcome = outcomes.wait_for(Option::is_some).await.is_ok();
        assert!(has_outcome, "the lookup owns the sender");

        let mut addresses = Ok(Vec::new());
        self.outcome.send_modify(|outcome| {
            let outcome = outcome.as_mut().expect("an outcome is never removed");
            outcome.is_received = true;
            addresses = outcome.addresses.clone();
        });
        addresses.map_err(|cause| io::Error::new(io::ErrorKind::NotFound, cause))
    }

    /// Starts a rival if this lookup is slow. A lookup has no timer, so its callers call this.
    pub(crate) fn start_rival_if_due(self: &Arc<Lookup>) {
        let lookups = LOOKUPS.locked();
        let same_name = lookups.iter().filter(|other| other.host == self.host);
        let thread_count: usize = same_name.map(|other| other.thread_count()).sum();
        if thread_count >= MAX_THREADS_PER_NAME {
            return;
        }

        // Only the first thread gets rivals, or a name that always fails slowly would never fail.
        let now = boottime();
        let mut threads = self.threads.locked();
        let is_slow = threads.has_first && now.since(threads.last_started_at) >= RIVAL_DELAY;
        if is_slow && self.is_pending() {
            threads.last_started_at = now;
            threads.has_rival = self.start_thread(Role::Rival).is_ok();
        }
    }

    fn start_thread(self: &Arc<Lookup>, role: Role) -> io::Result<()> {
        let lookup = Arc::clone(self);
        Runtime::thread("leasehold-lookup", move || lookup.run(role))
    }

    fn run(&self, role: Role) {
        let addresses = call_resolver(&self.host).map_err(|error| error.to_string());

        let mut threads = self.threads.locked();
        match role {
            Role::First => threads.has_first = false,
            Role::Rival => threads.has_rival = false,
        }

        // The first address wins, so a failure counts only if the other thread cannot succeed.
        let is_final = addresses.is_ok() || !(threads.has_first || threads.has_rival);
        if is_final && self.is_pending() {
            self.outcome.send_replace(Some(Outcome {
                addresses,
                finished_at: boottime(),
                is_received: false,
            }));
        }
    }

    fn is_pending(&self) -> bool {
        self.process_id == process::id() && self.outcome.borrow().is_none()
    }

    fn can_be_joined(&self, now: Instant) -> bool {
        let is_fresh = |outcome: &Outcome| {
            !outcome.is_received && now.since(outcome.finished_at) < HANDOVER_TIMEOUT
        };
        self.process_id == process::id() && self.outcome.borrow().as_ref().is_none_or(is_fresh)
    }

    fn thread_count(&self) -> usize {
        if self.process_id != process::id() {
            return 0;
        }
        let threads = self.threads.locked();
        usize::from(threads.has_first) + usize::from(threads.has_rival)
    }
}

fn call_resolver(host: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(any(test, feature = "_servers"))]
    if let Some(addresses) = super::test_resolver::resolve(host) {
        return addresses;
    }
    (host, 0).to_socket_addrs().map(Vec::from_iter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::test_resolver;
    use std::net::Ipv4Addr;
    use std::sync::mpsc::{self, Receiver, Sender};

    type Answer = Sender<io::Result<Ipv4Addr>>;

    /// Each thread that resolves `host` sends the channel on which it awaits its answer.
    fn scripted(host: &str) -> Receiver<Answer> {
        let (calls, received) = mpsc::channel();
        test_resolver::replace(host, move || {
            let (answer, answered) = mpsc::channel();
            calls.send(answer).unwrap();
            answered.recv().unwrap_or_else(|_| failure())
        });
        received
    }

    fn failure() -> io::Result<Ipv4Addr> {
        Err(io::ErrorKind::TimedOut.into())
    }

    fn address(last: u8) -> io::Result<Ipv4Addr> {
        Ok(Ipv4Addr::new(127, 0, 0, last))
    }

    /// Lets the rival's delay pass, and returns the number of threads that the lookup then has.
    fn grow_old(lookup: &Arc<Lookup>) -> usize {
        lookup.threads.locked().last_started_at = Instant::from_nanos(0);
        lookup.start_rival_if_due();
        lookup.thread_count()
    }

    fn wait_for_threads(lookup: &Lookup, count: usize) {
        while lookup.thread_count() != count {
            Runtime::pause(Duration::from_millis(1));
        }
    }

    async fn first_address(lookup: &Lookup) -> String {
        lookup.addresses().await.unwrap()[0].ip().to_string()
    }

    #[tokio::test]
    async fn rival_wins_and_name_keeps_two_threads_at_most() {
        let calls = scripted("rival.test");
        let client = ClientLookups::default();
        let lookup = client.join("rival.test").unwrap();
        let stuck = calls.recv().unwrap();

        assert_eq!([grow_old(&lookup), grow_old(&lookup)], [2, 2]);
        calls.recv().unwrap().send(address(2)).unwrap();
        assert_eq!(first_address(&lookup).await, "127.0.0.2");

        // The next lookup reuses no address, not even the late one of the stuck thread.
        let next = client.join("rival.test").unwrap();
        assert_eq!(grow_old(&next), 1);
        stuck.send(address(1)).unwrap();
        wait_for_threads(&lookup, 0);
        calls.recv().unwrap().send(address(3)).unwrap();
        assert_eq!(first_address(&next).await, "127.0.0.3");
    }

    #[tokio::test]
    async fn failed_rival_does_not_fail_a_slow_lookup() {
        let calls = scripted("slow.test");
        let lookup = ClientLookups::default().join("slow.test").unwrap();
        let first = calls.recv().unwrap();
        grow_old(&lookup);

        calls.recv().unwrap().send(failure()).unwrap();
        wait_for_threads(&lookup, 1);
        first.send(address(1)).unwrap();

        assert_eq!(first_address(&lookup).await, "127.0.0.1");
    }

    #[tokio::test]
    async fn lookup_fails_once_both_threads_have_failed() {
        let calls = scripted("dead.test");
        let lookup = ClientLookups::default().join("dead.test").unwrap();
        let first = calls.recv().unwrap();
        grow_old(&lookup);

        first.send(failure()).unwrap();
        wait_for_threads(&lookup, 1);
        assert_eq!(grow_old(&lookup), 1);
        calls.recv().unwrap().send(failure()).unwrap();

        let error = lookup.addresses().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
