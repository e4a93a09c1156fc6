//! The engine's database thread, which executes the requests of each lock in order.

use super::queue::Queue;
use super::record::{Executed, Push, Transaction};
use super::store::Store;
use super::view;
use super::wake::{Mailbox, Post};
use crate::engine::{Context, Event, EventSender, Inspection, Operation, Reply, Request};
use crate::error::{Error, ErrorKind};
use crate::world::World;
use leasehold_core::{ClaimId, Instant, ResourceName};
use std::collections::{BTreeSet, VecDeque};
use std::sync::mpsc::Receiver;
use std::time::Duration;
use tokio::sync::oneshot;

/// The engine's name in errors and capabilities.
pub(super) const NAME: &str = "sqlite";

const LOOK_EVERY: Duration = Duration::from_secs(1);

type Answered<T> = oneshot::Sender<Result<T, Error>>;

#[derive(Debug)]
pub(super) enum Job {
    Request(Request),
    Forget(ClaimId),
    Resize((ResourceName, u32), Instant, Answered<Option<u32>>),
    Inspect(ResourceName, Instant, Answered<Inspection>),
    List(Instant, Answered<Vec<Inspection>>),
    Close(Answered<()>),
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
    pub(super) fn refusal(&self, error: Error) -> Option<Reply> {
        match self {
            Job::Request(request) => Some(request.refuse(error.on(NAME))),
            _ => None,
        }
    }

    /// Replies with an error; nothing was executed.
    pub(super) fn refuse(self, error: Error, events: &EventSender) {
        match self {
            Job::Request(request) => {
                events.send(request.reply_event(request.refuse(error.on(NAME))))
            }
            Job::Resize(_, _, reply) => answer(reply, Err(error)),
            Job::Inspect(_, _, reply) => answer(reply, Err(error)),
            Job::List(_, reply) => answer(reply, Err(error)),
            Job::Close(reply) => answer(reply, Ok(())),
            Job::Forget(_) => {}
        }
    }
}

/// Replies to the caller, unless it has dropped the future.
fn answer<T>(reply: Answered<T>, result: Result<T, Error>) {
    reply.send(result.map_err(|error| error.on(NAME))).ok();
}

#[derive(Debug)]
pub(super) struct Worker {
    queue: Queue,
    store: Store,
    links: Links,
}

/// Delivers replies and wake-ups to this client and to others.
#[derive(Debug)]
struct Links {
    world: World,
    client: u64,
    events: EventSender,
    /// This client's open claims.
    claims: BTreeSet<ClaimId>,
    /// `None` while it is being replaced, or if that failed. Then waiters poll once per heartbeat.
    post: Option<(Post, Mailbox)>,
    look_at: Instant,
}

impl Worker {
    pub(super) fn new(
        store: Store,
        context: Context,
        jobs: Receiver<Job>,
    ) -> Result<Worker, Error> {
        let Context { world, client, events, .. } = context;
        let queue = Queue::new(world.clone(), events.clone(), jobs);
        let (claims, look_at) = (BTreeSet::new(), Instant::from_nanos(0));
        let mut links = Links { world, client, events, claims, post: None, look_at };
        links.connect(&store)?;
        Ok(Worker { queue, store, links })
    }

    /// Runs until the engine is closed or dropped.
    pub(super) fn run(mut self) {
        while let Some(job) = self.queue.next() {
            if let Job::Close(reply) = job {
                let events = self.links.events.clone();
                let jobs = self.close();
                // Reply last, so that everything is removed when the caller gets the reply.
                answer(reply, Ok(()));
                jobs.into_iter().for_each(|job| job.refuse(closed(), &events));
                return;
            }
            self.execute(job);
        }
    }

    fn close(self) -> VecDeque<Job> {
        self.queue.into_rest()
    }

    fn execute(&mut self, job: Job) {
        let deadline = job.deadline();
        let Worker { queue, store, links } = self;
        let mut tries = 0;
        let mut pause = || queue.pause(deadline, &mut tries);
        match job {
            Job::Request(request) => {
                let locks = queue.batch(request);
                self.execute_requests(locks);
            }
            Job::Resize((resource, permits), _, reply) => {
                let done = store
                    .write(&mut pause, |transaction| transaction.resize(&resource, permits))
                    .map(|(before, pushes)| {
                        links.push(pushes);
                        before
                    });
                answer(reply, done);
            }
            Job::Forget(claim) => drop(links.claims.remove(&claim)),
            Job::Inspect(resource, _, reply) => {
                answer(
                    reply,
                    store
                        .read(&mut pause, |rows, here| view::inspect(rows, here, resource.clone())),
                );
            }
            Job::List(_, reply) => answer(reply, store.read(&mut pause, view::list)),
            Job::Close(_) => {}
        }
    }

    /// Executes the requests for several locks in one transaction: a commit costs more than a request.
    fn execute_requests(&mut self, locks: Vec<Vec<Request>>) {
        let Worker { queue, store, links } = self;
        let deadlines = locks.iter().flatten().map(|request| request.deadline);
        let (deadline, mut tries) = (deadlines.fold(Instant::FAR, Instant::min), 0);
        let mut pause = || queue.pause(deadline, &mut tries);
        let execute = |transaction: &Transaction<'_>| {
            locks.iter().map(|lock| transaction.execute(lock)).collect::<Result<Vec<_>, _>>()
        };
        match store.write(&mut pause, execute) {
            Ok(executed) => {
                let results = locks.into_iter().flatten().zip(executed.into_iter().flatten());
                for (request, Executed { reply, in_use, pushes }) in results {
                    if let Some(in_use) = in_use {
                        links.events.capacity(request.claim, in_use);
                    }
                    links.tell(store, request, reply);
                    links.push(pushes);
                }
            }
            // The damaged rows of one lock must not fail the requests for others.
            Err(error) if locks.len() > 1 && is_damage(&error) => {
                locks.into_iter().for_each(|lock| self.execute_requests(vec![lock]));
            }
            Err(error) => {
                // A request that was not executed and has time left gets another transaction.
                let has_time =
                    |request: &Request| !error.outcome_unknown() && request.deadline > deadline;
                let (again, failed): (Vec<_>, Vec<_>) =
                    locks.into_iter().flatten().partition(has_time);
                queue.put_back(again.into_iter().map(Job::Request).collect());
                for request in failed {
                    let reply = request.refuse(error.clone().on(NAME));
                    links.tell(store, request, reply);
                }
            }
        }
    }
}

fn is_damage(error: &Error) -> bool {
    error.kind() == ErrorKind::Config && !error.outcome_unknown()
}

impl Links {
    fn connect(&mut self, store: &Store) -> Result<(), Error> {
        // The old socket goes first: dropping it removes its name.
        self.post = None;
        let post = Post::open(&store.files()?.wake)?;
        let mailbox = post.mailbox(self.client, &self.world, self.events.clone())?;
        self.post = Some((post, mailbox));
        Ok(())
    }

    /// True if this client's socket was removed. Checks at most once per interval.
    fn is_cut_off(&mut self) -> bool {
        let now = self.world.now();
        if now < self.look_at {
            return false;
        }
        self.look_at = now + LOOK_EVERY;
        self.post.as_ref().is_none_or(|(_, mailbox)| !mailbox.is_found())
    }

    fn tell(&mut self, store: &mut Store, request: Request, reply: Reply) {
        if matches!(request.operation, Operation::Claim(_)) {
            self.claims.insert(request.claim);
        }
        if store.take_replaced() || self.is_cut_off() {
            // If this fails, waiters rely on their heartbeats.
            self.connect(store).ok();
            self.claims.iter().for_each(|claim| self.events.send(Event::AskAgain(*claim)));
        }
        self.events.send(request.reply_event(reply));
    }

    /// Sends the messages that a request produced for other claims.
    fn push(&self, pushes: Vec<Push>) {
        for push in pushes {
            match &self.post {
                _ if push.claim().client() == self.client => self.events.send(push.into()),
                Some((post, _)) => post.send(push),
                None => {}
            }
        }
    }
}

pub(super) fn closed() -> Error {
    Error::unavailable("the connection was closed").on(NAME)
}

pub(super) fn too_late() -> Error {
    Error::unavailable("timed out waiting for the lock database").on(NAME)
}
