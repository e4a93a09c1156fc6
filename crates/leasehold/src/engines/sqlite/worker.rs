//! The engine's database thread, which executes the requests of each lock in order.
//!
//! SQLite blocks, so the engine sends each call to this thread as a `Job`. The `Worker` runs the
//! jobs, and after each commit the `Notifier` delivers the replies and wakes the affected waiters.

use super::queue::JobQueue;
use super::record::{Executed, Push, Transaction};
use super::store::Store;
use super::view;
use super::wake::{WakeDir, WakeSocket};
use crate::engine::{Context, Event, EventSender, Inspection, Operation, Reply, Request};
use crate::error::{Error, ErrorCause, ErrorKind};
use crate::runtime::Runtime;
use leasehold_core::{ClaimId, Instant, ResourceName};
use std::collections::{BTreeSet, VecDeque};
use std::sync::mpsc::Receiver;
use std::time::Duration;
use tokio::sync::oneshot;

/// The engine's name in errors and capabilities.
pub(super) const NAME: &str = "sqlite";

/// How often a client checks that its socket for wake-ups has not been deleted.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type ReplyTo<T> = oneshot::Sender<Result<T, Error>>;

#[derive(Debug)]
pub(super) enum Job {
    Request(Request),
    Forget(ClaimId),
    Resize((ResourceName, u32), Instant, ReplyTo<Option<u32>>),
    Inspect(ResourceName, Instant, ReplyTo<Inspection>),
    List(Instant, ReplyTo<Vec<Inspection>>),
    Close(ReplyTo<()>),
}

impl Job {
    /// Returns the time at which the caller stops waiting.
    pub(super) fn deadline(&self) -> Instant {
        match self {
            Job::Request(request) => request.deadline,
            Job::Resize(_, deadline, _) | Job::Inspect(_, deadline, _) | Job::List(deadline, _) => {
                *deadline
            }
            Job::Forget(_) | Job::Close(_) => Instant::FAR,
        }
    }

    /// Returns the reply to a request that was not executed.
    pub(super) fn rejection(&self, error: Error) -> Option<Reply> {
        match self {
            Job::Request(request) => Some(request.refuse(error.with_engine(NAME))),
            _ => None,
        }
    }

    /// Replies with an error; nothing was executed.
    pub(super) fn reject(self, error: Error, events: &EventSender) {
        match self {
            Job::Request(request) => {
                events.send(request.reply_event(request.refuse(error.with_engine(NAME))))
            }
            Job::Resize(_, _, reply) => respond(reply, Err(error)),
            Job::Inspect(_, _, reply) => respond(reply, Err(error)),
            Job::List(_, reply) => respond(reply, Err(error)),
            Job::Close(reply) => respond(reply, Ok(())),
            Job::Forget(_) => {}
        }
    }
}

/// Replies to the caller, unless it has dropped the future.
fn respond<T>(reply: ReplyTo<T>, result: Result<T, Error>) {
    reply
        .send(result.map_err(|error| error.with_engine(NAME)))
        .ok();
}

#[derive(Debug)]
pub(super) struct Worker {
    queue: JobQueue,
    store: Store,
    notifier: Notifier,
}

/// Delivers replies and wake-ups to this client and to others.
#[derive(Debug)]
struct Notifier {
    runtime: Runtime,
    client: u64,
    events: EventSender,
    /// This client's open claims.
    claims: BTreeSet<ClaimId>,
    /// The directory through which clients wake each other, and this client's own socket if its
    /// path allows one. `None` while they are being replaced, or if that failed. Waiters then find
    /// their grants with their heartbeats.
    sockets: Option<(WakeDir, Option<WakeSocket>)>,
    next_check: Instant,
}

impl Worker {
    pub(super) fn new(
        store: Store,
        context: Context,
        jobs: Receiver<Job>,
    ) -> Result<Worker, Error> {
        let Context {
            runtime,
            client,
            events,
            ..
        } = context;
        let queue = JobQueue::new(runtime.clone(), events.clone(), jobs);

        let claims = BTreeSet::new();
        let next_check = Instant::from_nanos(0);
        let mut notifier = Notifier {
            runtime,
            client,
            events,
            claims,
            sockets: None,
            next_check,
        };
        notifier.connect(&store)?;

        Ok(Worker {
            queue,
            store,
            notifier,
        })
    }

    /// Runs until the engine is closed or dropped.
    pub(super) fn run(mut self) {
        while let Some(job) = self.queue.next() {
            if let Job::Close(reply) = job {
                let events = self.notifier.events.clone();
                let jobs = self.close();
                // Reply only now, so that the caller finds the database and the socket closed.
                respond(reply, Ok(()));
                jobs.into_iter()
                    .for_each(|job| job.reject(closed_error(), &events));
                return;
            }

            self.execute(job);
        }
    }

    /// Drops the database and the socket, and returns the jobs that were not executed.
    fn close(self) -> VecDeque<Job> {
        self.queue.into_remaining()
    }

    fn execute(&mut self, job: Job) {
        let deadline = job.deadline();
        let Worker {
            queue,
            store,
            notifier,
        } = self;
        let mut tries = 0;
        let mut back_off = || queue.back_off(deadline, &mut tries);

        match job {
            Job::Request(request) => {
                let locks = queue.take_batch(request);
                self.execute_requests(locks);
            }
            Job::Resize((resource, permits), _, reply) => {
                let result = store
                    .write(&mut back_off, |transaction| {
                        transaction.resize(&resource, permits)
                    })
                    .map(|(before, pushes)| {
                        notifier.push(pushes);
                        before
                    });
                respond(reply, result);
            }
            Job::Forget(claim) => drop(notifier.claims.remove(&claim)),
            Job::Inspect(resource, _, reply) => {
                respond(
                    reply,
                    store.read(&mut back_off, |rows, local| {
                        view::inspect(rows, local, resource.clone())
                    }),
                );
            }
            Job::List(_, reply) => respond(reply, store.read(&mut back_off, view::list)),
            Job::Close(_) => {}
        }
    }

    /// Executes the requests for several locks in one transaction: a commit costs more than a request.
    fn execute_requests(&mut self, locks: Vec<Vec<Request>>) {
        let Worker {
            queue,
            store,
            notifier,
        } = self;

        let deadlines = locks.iter().flatten().map(|request| request.deadline);
        let deadline = deadlines.fold(Instant::FAR, Instant::min);
        let mut tries = 0;
        let mut back_off = || queue.back_off(deadline, &mut tries);
        let execute = |transaction: &Transaction<'_>| {
            locks
                .iter()
                .map(|lock| transaction.execute(lock))
                .collect::<Result<Vec<_>, _>>()
        };

        match store.write(&mut back_off, execute) {
            Ok(executed) => {
                let results = locks
                    .into_iter()
                    .flatten()
                    .zip(executed.into_iter().flatten());
                for (
                    request,
                    Executed {
                        reply,
                        capacity_in_use: capacity,
                        pushes,
                    },
                ) in results
                {
                    if let Some(capacity) = capacity {
                        notifier.events.send(Event::Capacity {
                            claim: request.claim,
                            in_use: capacity,
                        });
                    }
                    notifier.send_reply(store, request, reply);
                    notifier.push(pushes);
                }
            }
            // The damaged rows of one lock must not fail the requests for others.
            Err(error) if locks.len() > 1 && is_corruption(&error) => {
                locks
                    .into_iter()
                    .for_each(|lock| self.execute_requests(vec![lock]));
            }
            Err(error) => {
                // The transaction had the earliest deadline of its requests. If it certainly
                // changed nothing, those with a later deadline get another transaction.
                let has_time =
                    |request: &Request| !error.outcome_unknown() && request.deadline > deadline;
                let (retried, failed): (Vec<_>, Vec<_>) =
                    locks.into_iter().flatten().partition(has_time);
                queue.requeue(retried.into_iter().map(Job::Request).collect());

                for request in failed {
                    let reply = request.refuse(error.clone().with_engine(NAME));
                    notifier.send_reply(store, request, reply);
                }
            }
        }
    }
}

/// True if a transaction changed nothing, and may have failed on a damaged row. The store reports
/// such damage as a `Config` error.
fn is_corruption(error: &Error) -> bool {
    error.kind() == ErrorKind::Config && !error.outcome_unknown()
}

impl Notifier {
    fn connect(&mut self, store: &Store) -> Result<(), Error> {
        // The old socket goes first: dropping it removes its name.
        self.sockets = None;

        let dir = WakeDir::open(&store.files()?.wake_dir)?;
        let socket = dir.listen(self.client, &self.runtime, self.events.clone())?;
        self.sockets = Some((dir, socket));
        Ok(())
    }

    /// True if this client's socket was removed. Checks at most once per interval.
    fn is_socket_gone(&mut self) -> bool {
        let now = self.runtime.now();
        if now < self.next_check {
            return false;
        }
        self.next_check = now + SOCKET_CHECK_INTERVAL;

        match &self.sockets {
            Some((_, socket)) => socket.as_ref().is_some_and(|socket| !socket.exists()),
            None => true,
        }
    }

    fn send_reply(&mut self, store: &mut Store, request: Request, reply: Reply) {
        if matches!(request.operation, Operation::Claim(_)) {
            self.claims.insert(request.claim);
        }

        // A replaced database file may lack the queue entries, and a deleted socket misses
        // wake-ups. So open a new socket, and have all claims repeat their requests.
        if store.take_replaced() || self.is_socket_gone() {
            // If this fails, waiters rely on their heartbeats.
            self.connect(store).ok();
            self.claims
                .iter()
                .for_each(|claim| self.events.send(Event::AskAgain(*claim)));
        }

        self.events.send(request.reply_event(reply));
    }

    /// Sends the messages that a request produced for other claims.
    fn push(&self, pushes: Vec<Push>) {
        for push in pushes {
            match &self.sockets {
                _ if push.claim().client() == self.client => self.events.send(push.into()),
                Some((dir, _)) => dir.send(push),
                None => {}
            }
        }
    }
}

pub(super) fn closed_error() -> Error {
    Error::unavailable("the connection was closed")
        .with_cause(ErrorCause::Disconnected)
        .with_engine(NAME)
}

pub(super) fn timeout_error() -> Error {
    Error::unavailable("timed out waiting for the lock database").with_engine(NAME)
}
