//! What happens in a run, for the checkers and the timeline.

use crate::check::Violation;
use crate::executor::now;
use crate::scene::{Job, Scene};
use crate::writes::Writes;
use leasehold::LostWhy;
use leasehold::simulation::{NetworkRequest, NetworkResponse};
use std::cell::RefCell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// The record of one run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// One for each job of the scene.
    pub attempts: Vec<Attempt>,
    /// The entries of the timeline.
    pub events: Vec<HostEvent>,
    /// The requests that each host has sent.
    pub requests: Vec<u64>,
    /// When each host crashed.
    pub crashes: Vec<Option<Duration>>,
    /// The store's counters.
    pub writes: Writes,
    /// The promises that were broken.
    pub violations: Vec<Violation>,
    /// When the run ended.
    pub end: Duration,
    /// How many jobs have neither finished nor crashed.
    pub(crate) unfinished: usize,
    is_traced: bool,
    hasher: DefaultHasher,
}

/// What came of a job.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The job.
    pub job: Job,
    /// When it was connected and called acquire.
    pub began: Option<Duration>,
    /// When that call returned, and its result.
    pub answer: Option<(Duration, AcquireAnswer)>,
    /// How many requests its host sent in between.
    pub requests: u64,
    /// When and why it lost the lock.
    pub lost: Option<(Duration, LostWhy)>,
    /// When it stopped using the lock.
    pub released: Option<Duration>,
    /// When it had nothing left to do.
    pub finished: Option<Duration>,
}

/// The result of an acquire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcquireAnswer {
    /// It holds.
    Granted,
    /// Other claims held the lock until the timeout.
    Busy,
    /// An error, with its message.
    Failed(String),
}

/// An entry of the timeline.
#[derive(Clone, Debug)]
pub struct HostEvent {
    /// The true time.
    pub at: Duration,
    /// The index of the host.
    pub host: usize,
    /// What happened.
    pub text: String,
}

thread_local! {
    static HISTORY: RefCell<History> = RefCell::default();
}

impl History {
    /// A hash of all requests and events with their times. Equal runs have equal digests.
    pub fn digest(&self) -> u64 {
        self.hasher.finish()
    }
}

impl Attempt {
    /// When it got the lock.
    pub fn granted(&self) -> Option<Duration> {
        self.answer.as_ref().filter(|(_, it)| *it == AcquireAnswer::Granted).map(|(at, _)| *at)
    }
}

/// Starts an empty history. With `is_traced`, each request is an event.
pub(crate) fn start(scene: &Scene, is_traced: bool) {
    let attempt = |job: &Job| Attempt {
        job: *job,
        began: None,
        answer: None,
        requests: 0,
        lost: None,
        released: None,
        finished: None,
    };
    HISTORY.set(History {
        attempts: scene.jobs.iter().map(attempt).collect(),
        requests: vec![0; scene.hosts.len()],
        crashes: vec![None; scene.hosts.len()],
        unfinished: scene.jobs.len(),
        is_traced,
        ..History::default()
    });
}

pub(crate) fn finish() -> History {
    History { end: now(), ..HISTORY.take() }
}

pub(crate) fn with<T>(act: impl FnOnce(&mut History) -> T) -> T {
    HISTORY.with_borrow_mut(act)
}

/// Adds an entry to the timeline.
pub(crate) fn log(host: usize, text: impl Into<String>) {
    let event = HostEvent { at: now(), host, text: text.into() };
    with(|history| {
        (event.at, host, &event.text).hash(&mut history.hasher);
        history.events.push(event);
    });
}

pub(crate) fn count_request(host: usize, request: &NetworkRequest) {
    with(|history| {
        history.requests[host] += 1;
        (now(), host, &request.method).hash(&mut history.hasher);
    });
}

/// Logs a request that a store has executed, if the run is traced.
pub(crate) fn trace(host: usize, request: &NetworkRequest, response: &NetworkResponse) {
    if with(|history| history.is_traced) {
        let target = request.target.rsplit('/').next().unwrap_or_default();
        let (method, body) = (&request.method, String::from_utf8_lossy(&request.body));
        log(host, format!("{method} {target} -> {} {body:?}", response.status));
    }
}
