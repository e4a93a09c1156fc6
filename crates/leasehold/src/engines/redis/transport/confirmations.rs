//! Confirms with `WAIT` or `WAITAOF` that a write is on the replicas or on the server's disk.
//!
//! A *durable* lock counts as granted or renewed only after this confirmation.
//!
//! `WAIT` blocks its connection, so it has a dedicated one. It only waits for that connection's
//! last write, so a write precedes each wait. Redis replicates and persists writes in order, so
//! once that write is durable, so is the earlier grant.
//!
//! The dedicated connection may lead to a different server than the one that granted the lock, for
//! example after a failover. So the caller also sends a script whose reply proves that this server
//! has the grant.
//!
//! `replica_wait.rs` has the wait of `replicas=auto`.

use super::cluster::Redirect;
use super::connection::{Connection, Values};
use super::errors::{CommandError, read_only_error};
use super::info::Info;
use super::node::{ConnKind, IO_TIMEOUT, Node};
use super::script::{eval_cmd, single_reply, to_replies};
use crate::engine::Request;
use crate::error::{Error, ErrorCause};
use crate::runtime::Unpoisoned;
use leasehold_core::{Confirmation, Instant};
use leasehold_wire::{Call, Reply, Space};
use redis::{Cmd, cmd};
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// How late the server's reply may arrive after its wait has timed out.
pub(super) const MAX_REPLY_DELAY: Duration = Duration::from_secs(1);

/// The server's wait ends at most this long before the caller's deadline, so that its reply arrives
/// in time.
const MAX_REPLY_LATENCY: Duration = Duration::from_millis(200);

/// The minimum TTL with `appendfsync everysec`. Each renewal waits for the fsync, which takes up to
/// 2 s if the client has several such locks.
const MIN_EVERYSEC_TTL: Duration = Duration::from_secs(9);

/// How long to wait for the replicas. After that, the lock is released, unless its claim is patient.
pub(super) const MAX_REPLICA_LAG: Duration = Duration::from_millis(500);

/// The longest confirmation after which the next one is expected to be short too.
const MAX_PROMPT_DURATION: Duration = Duration::from_millis(20);

/// For how long a silence of the replicas counts as the cause of timeouts. It covers the longest
/// delay between two retries with the default heartbeat.
const MAX_SILENCE_AGE: Duration = Duration::from_secs(3);

/// The claims that await confirmation on one server. One `WAIT` runs at a time, and confirms all
/// claims that arrived since the previous one.
#[derive(Default)]
pub(crate) struct Confirmations {
    waiting: Mutex<Vec<(Unconfirmed, OnConfirmed)>>,
    changed: Notify,
    /// True once the confirmation task has been spawned.
    started: AtomicBool,
    /// True if the last confirmation failed. New durable claims are then held back until one
    /// succeeds.
    pub(crate) is_lagging: AtomicBool,
    /// True if no confirmation is pending, and the last one succeeded quickly. Written only under
    /// the mutex of `waiting`.
    is_prompt: AtomicBool,
    /// When `replicas=auto` last failed a claim, and its error. A success clears it.
    last_failure: Mutex<Option<(Instant, Error)>>,
    /// Like `last_failure`, but it is also set while the claims still wait.
    last_delay: Mutex<Option<(Instant, Error)>>,
}

/// For how long a claim needs the result of its confirmation.
pub(crate) enum Interest {
    Always,
    /// Until the value is dropped, which discards the confirmation.
    WhileAlive(Weak<()>),
}

/// A request that awaits confirmation: a grant, a renewal, or a new claim that is held back until
/// the replicas or the disk catch up.
pub(super) struct Unconfirmed {
    request: Request,
    /// The scripts to run before the wait. The last one writes.
    calls: Vec<Call>,
    interest: Interest,
    pub(super) is_patient: IsPatient,
    pub(super) queued_at: Instant,
    /// The latest end of its wait, which leaves time for the reply.
    pub(super) deadline: Instant,
}

/// Returns true while `replicas=auto` may wait for longer than [`MAX_REPLICA_LAG`].
pub(crate) type IsPatient = Box<dyn Fn() -> bool + Send + Sync>;

impl Unconfirmed {
    pub(super) fn is_discarded(&self) -> bool {
        matches!(&self.interest, Interest::WhileAlive(owner) if owner.strong_count() == 0)
    }
}

/// For each claim of a batch: the reply to its first script, or why it is not durable.
pub(super) type BatchResults = Vec<Result<Reply, Error>>;

/// Receives the reply to the first script, once the state that the script saw is durable.
pub(crate) type OnConfirmed = Box<dyn FnOnce(Result<Reply, Error>) + Send>;

impl Confirmations {
    fn fail_all(&self) {
        let error = || Error::unavailable("the lock's server is gone").with_unknown_outcome();
        let waiting = mem::take(&mut *self.waiting.locked());
        waiting.into_iter().for_each(|(_, then)| then(Err(error())));
    }

    /// Returns the error of the last confirmation of `replicas=auto`, if that has just failed
    /// for lack of a replica.
    pub(crate) fn recent_silence(&self, now: Instant) -> Option<Error> {
        let (at, error) = self.last_failure.locked().clone()?;
        (now.since(at) < MAX_REPLICA_LAG).then_some(error)
    }

    /// Like [`Confirmations::recent_silence`], but long enough to explain a timeout.
    pub(crate) fn stall_reason(&self, now: Instant) -> Option<Error> {
        let (at, error) = self.last_delay.locked().clone()?;
        (now.since(at) < MAX_SILENCE_AGE).then_some(error)
    }

    /// True if a confirmation would start at once, and probably be short.
    pub(crate) fn is_prompt(&self) -> bool {
        self.is_prompt.load(Ordering::Relaxed)
    }

    fn push(&self, item: Unconfirmed, then: OnConfirmed) {
        let mut waiting = self.waiting.locked();
        waiting.push((item, then));
        self.is_prompt.store(false, Ordering::Relaxed);
    }

    pub(super) fn record_delay(&self, now: Instant, error: &Error) {
        *self.last_delay.locked() = Some((now, error.clone()));
    }

    pub(super) fn record_failure(&self, now: Instant, error: &Error) {
        *self.last_failure.locked() = Some((now, error.clone()));
        self.is_lagging.store(true, Ordering::Relaxed);
    }

    /// Removes the overdue claims of `replicas=auto` that wait for the next batch.
    pub(super) fn take_overdue(
        &self,
        is_overdue: impl Fn(&Unconfirmed) -> bool,
    ) -> Vec<OnConfirmed> {
        // `is_overdue` locks the claim table, under whose mutex a confirmation can be requested.
        let mut items = mem::take(&mut *self.waiting.locked());
        let overdue = items
            .extract_if(.., |(item, _)| {
                item.request.waits_for_online_replica() && is_overdue(item)
            })
            .map(|(_, then)| then)
            .collect();

        self.waiting.locked().splice(..0, items);
        overdue
    }

    /// True if a lock with a number of replicas, or one on the disk, waits for the next batch.
    pub(super) fn has_strict(&self) -> bool {
        let is_strict = |(item, _): &(Unconfirmed, _)| !item.request.waits_for_online_replica();
        self.waiting.locked().iter().any(is_strict)
    }

    /// Records what a finished batch has shown about the replicas or the disk.
    fn record_outcome(&self, batch: &[Unconfirmed], results: &BatchResults, duration: Duration) {
        let has_failed = results.iter().any(Result::is_err);

        // Holding claims back after a discarded confirmation would fail those for held locks, which
        // need no replica.
        if !batch.iter().all(Unconfirmed::is_discarded) {
            self.is_lagging.store(has_failed, Ordering::Relaxed);
        }

        if !has_failed {
            *self.last_failure.locked() = None;
            *self.last_delay.locked() = None;
        }

        let waiting = self.waiting.locked();
        let is_prompt = waiting.is_empty() && !has_failed && duration <= MAX_PROMPT_DURATION;
        self.is_prompt.store(is_prompt, Ordering::Relaxed);
    }

    /// Wakes the confirmation task, so that it exits.
    pub(crate) fn close(&self) {
        self.changed.notify_one();
    }

    /// Takes all waiting claims that need the same durability as the first.
    fn take_batch(&self) -> (Vec<Unconfirmed>, Vec<OnConfirmed>) {
        let mut waiting = self.waiting.locked();
        let Some(wanted) = waiting.first().map(|(first, _)| first.request.confirmation) else {
            return Default::default();
        };

        let (batch, later) = mem::take(&mut *waiting)
            .into_iter()
            .partition(|(item, _)| item.request.confirmation == wanted);
        *waiting = later;
        batch.into_iter().unzip()
    }
}

impl Node {
    /// Runs `calls`, the last of which must write, and confirms that their effect is durable.
    pub(crate) fn confirm(
        self: &Arc<Node>,
        request: Request,
        calls: Vec<Call>,
        interest: Interest,
        is_patient: IsPatient,
        then: OnConfirmed,
    ) {
        let confirmations = &self.confirmations;
        let now = self.runtime.now();
        let deadline = request.extended_deadline.unwrap_or(request.deadline);
        let item = Unconfirmed {
            request,
            calls,
            interest,
            is_patient,
            queued_at: now,
            deadline: now + time_for_wait(deadline.since(now)),
        };
        confirmations.push(item, then);

        if !confirmations.started.swap(true, Ordering::AcqRel) {
            self.runtime.spawn(run_confirmations(
                Arc::downgrade(self),
                Arc::clone(confirmations),
            ));
        }
        confirmations.changed.notify_one();

        // The confirmation task may already have exited, and would never call `then`.
        if self.is_closed() {
            confirmations.fail_all();
        }
    }

    async fn confirm_batch(self: &Arc<Node>, batch: Vec<Unconfirmed>, callbacks: Vec<OnConfirmed>) {
        let now = self.runtime.now();
        let deadlines = batch.iter().map(|item| item.request.deadline);
        // The batch must end by its earliest deadline. Deadlines that have passed do not count, or
        // one overdue claim would leave no time for the others.
        let deadline = deadlines
            .filter(|deadline| *deadline > now)
            .min()
            .unwrap_or(now);

        let mut callbacks: Vec<_> = callbacks.into_iter().map(Some).collect();
        let confirmed = self.write_and_wait(&batch, &mut callbacks, deadline).await;
        let results = confirmed.unwrap_or_else(|error| vec![Err(error); batch.len()]);

        let duration = self.runtime.now().since(now);
        self.confirmations
            .record_outcome(&batch, &results, duration);

        // The server may still have the grant, so a failed confirmation has an unknown outcome.
        for (then, confirmed) in callbacks.into_iter().zip(results) {
            if let Some(then) = then {
                then(confirmed.map_err(Error::with_unknown_outcome));
            }
        }
    }

    async fn write_and_wait(
        self: &Arc<Node>,
        batch: &[Unconfirmed],
        callbacks: &mut [Option<OnConfirmed>],
        deadline: Instant,
    ) -> Result<BatchResults, Error> {
        let confirmation = batch[0].request.confirmation;
        if confirmation == Confirmation::OnlineReplica {
            let conn = self.driver_conn()?;
            self.replicas
                .wait_for_verdict(&self.runtime, deadline)
                .await;

            // Without a `WAIT`, the scripts need no connection of their own.
            if self.check_verdict()? {
                let written = conn.request(&write_commands(batch), self.runtime.now() + IO_TIMEOUT);
                let (written, []) = self.split_replies(&conn, batch, written.await)?;
                return Ok(written);
            }
        }

        let opened = self.lazy_conn(ConnKind::Durability);
        let conn = self.with_timeout(deadline, opened).await?;
        let timeout = time_for_wait(deadline.since(self.runtime.now()));

        match confirmation {
            Confirmation::OnlineReplica => {
                self.wait_for_online_replica(&conn, batch, callbacks).await
            }
            // Such a lock needs no confirmation.
            Confirmation::None => Ok(batch.iter().map(|_| Ok(Reply::Nil)).collect()),
            Confirmation::Replicas(required) => {
                let timeout = timeout.min(MAX_REPLICA_LAG);
                let confirmed = self.wait_for_replicas(&conn, batch, required, timeout);
                self.with_timeout(deadline, confirmed).await
            }
            Confirmation::Fsync => {
                let confirmed = self.wait_for_disk(&conn, batch, timeout);
                self.with_timeout(deadline, confirmed).await
            }
        }
    }

    async fn with_timeout<T>(
        &self,
        deadline: Instant,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let result = self.runtime.timeout_at(deadline + MAX_REPLY_DELAY, step);
        result.await.unwrap_or_else(|| {
            Err(Error::unavailable(
                "the server did not confirm in time that the lock is durable",
            ))
        })
    }

    async fn wait_for_replicas(
        &self,
        conn: &Connection,
        batch: &[Unconfirmed],
        required: u8,
        timeout: Duration,
    ) -> Result<BatchResults, Error> {
        let deadline = self.runtime.now() + timeout + MAX_REPLY_DELAY;

        let mut commands = write_commands(batch);
        let wait = wait_cmd("WAIT", &[required.into()], timeout);
        commands.push(Info::query("replication"));

        // Both requests are sent immediately, in this order. They are separate so that the reply to
        // `INFO` can be read while `WAIT` still blocks: with too few replicas, waiting is
        // pointless.
        let written = conn.request(&commands, deadline);
        let wait_reply = conn.request(&[wait], deadline);
        let (written, [info]) = self.split_replies(conn, batch, written.await)?;

        if let Some(connected) = Info::read(&info).number("connected_slaves")
            && connected < required.into()
        {
            // The pending `WAIT` would block the next one.
            conn.close();
            return Err(Error::unavailable(format!(
                "the lock must be on {required} replica{}, and {:?} has {connected}: connect more replicas, or ask for fewer",
                if required == 1 { "" } else { "s" },
                self.target.address
            )).with_cause(ErrorCause::TooFewReplicas));
        }

        match single_reply(wait_reply.await, "WAIT") {
            Ok(Reply::Int(acked)) if acked < required.into() => Err(Error::unavailable(format!(
                "{acked} of {required} replicas had the lock in time"
            ))
            .with_cause(ErrorCause::TooFewReplicas)),
            Ok(_) => Ok(written),
            Err(error) => Err(error.into_error(&self.target.space)),
        }
    }

    async fn wait_for_disk(
        &self,
        conn: &Connection,
        batch: &[Unconfirmed],
        timeout: Duration,
    ) -> Result<BatchResults, Error> {
        let space = &self.target.space;
        let deadline = self.runtime.now() + timeout + MAX_REPLY_DELAY;
        // The counts ask for the server's own disk, and for no replica.
        let wait = |timeout| wait_cmd("WAITAOF", &[1, 0], timeout);

        let mut commands = write_commands(batch);
        // This first wait is as short as possible. It shows whether the server supports `WAITAOF`,
        // and does not hold up the check of `appendfsync`.
        commands.push(wait(Duration::ZERO));
        commands.push(cmd("CONFIG").arg("GET").arg("appendfsync").clone());

        let (written, [wait_reply, setting]) =
            self.split_replies(conn, batch, conn.request(&commands, deadline).await)?;
        if matches!(wait_reply, Reply::Error(..)) {
            return Err(waitaof_error(
                CommandError::rejected(wait_reply, "WAITAOF"),
                space,
            ));
        }

        let check_fsync = |(item, written): (&Unconfirmed, Result<Reply, Error>)| {
            check_appendfsync(&setting, item.request.terms.ttl).and(written)
        };
        let results: BatchResults = batch.iter().zip(written).map(check_fsync).collect();
        if is_on_disk(&wait_reply) || results.iter().all(Result::is_err) {
            return Ok(results);
        }

        // The first `WAITAOF` had the shortest timeout, so the fsync may still be to come.
        match single_reply(conn.request(&[wait(timeout)], deadline).await, "WAITAOF") {
            Ok(wait_reply) if is_on_disk(&wait_reply) => Ok(results),
            Ok(_) => Err(Error::unavailable(
                "the server's disk did not have the lock in time (appendfsync says how often it is written)",
            )),
            Err(error) => Err(error.into_error(space)),
        }
    }

    /// Returns the results of the writes, and the replies to the `N` commands after them.
    pub(super) fn split_replies<const N: usize>(
        &self,
        conn: &Connection,
        batch: &[Unconfirmed],
        values: Values,
    ) -> Result<(BatchResults, [Reply; N]), Error> {
        let space = &self.target.space;
        let mut written = to_replies(values).map_err(|error| error.into_error(space))?;

        let is_replica =
            |reply: &Reply| matches!(reply, Reply::Error(code, _) if code == "READONLY");
        if written.iter().any(is_replica) {
            conn.close_with_reason(read_only_error());
            return Err(read_only_error());
        }

        let rest = written.split_off(written.len().saturating_sub(N));
        let rest = rest
            .try_into()
            .map_err(|_| CommandError::Unknown.into_error(space))?;

        let mut written = written.into_iter();
        let claim_result = |item: &Unconfirmed| {
            first_reply(written.by_ref().take(item.calls.len()).collect(), space)
        };
        Ok((batch.iter().map(claim_result).collect(), rest))
    }
}

/// The part of `remaining` that the server may wait, so that its reply arrives in time.
pub(crate) fn time_for_wait(remaining: Duration) -> Duration {
    remaining - (remaining / 4).min(MAX_REPLY_LATENCY)
}

/// Sends the scripts' source, since the server may not have them cached.
pub(super) fn write_commands(batch: &[Unconfirmed]) -> Vec<Cmd> {
    batch
        .iter()
        .flat_map(|item| &item.calls)
        .map(|call| eval_cmd(call, true))
        .collect()
}

/// Returns the first of one claim's replies, unless the server rejected any of its scripts.
fn first_reply(replies: Vec<Reply>, space: &Space) -> Result<Reply, Error> {
    let Some(rejection) = replies
        .iter()
        .find(|reply| matches!(reply, Reply::Error(..)))
    else {
        return replies
            .into_iter()
            .next()
            .ok_or_else(|| CommandError::Unknown.into_error(space));
    };

    let error = CommandError::rejected(rejection.clone(), "EVAL");
    Err(match Redirect::from_error(&error) {
        Some(_) => Error::unavailable("the lock is moving to another node"),
        None => error.into_error(space),
    })
}

/// Checks whether `appendfsync` lets a lock reach the disk in time. Without permission to read the
/// setting, a failed wait reveals the problem instead.
fn check_appendfsync(setting: &Reply, ttl: Duration) -> Result<(), Error> {
    let Reply::List(pair) = setting else {
        return Ok(());
    };

    match pair.last() {
        Some(Reply::Bytes(policy)) if policy == b"no" => Err(Error::config(
            "the server never syncs to disk: set appendfsync to always or everysec",
        )),
        Some(Reply::Bytes(policy)) if policy == b"everysec" && ttl < MIN_EVERYSEC_TTL => {
            Err(Error::config(format!(
                "the server writes to its disk once a second, so a lock on the disk needs a TTL of at least {MIN_EVERYSEC_TTL:?}: use a \
                 longer one, or set appendfsync always"
            )))
        }
        _ => Ok(()),
    }
}

/// Builds `WAIT` or `WAITAOF`. The timeout is at least 1 ms, since zero means forever.
pub(crate) fn wait_cmd(command: &str, counts: &[u64], timeout: Duration) -> Cmd {
    let mut wait = cmd(command);
    wait.arg(counts)
        .arg(u64::try_from(timeout.as_millis()).unwrap_or(0).max(1));
    wait
}

/// True if the reply to `WAITAOF` counts the server's own disk.
fn is_on_disk(wait_reply: &Reply) -> bool {
    matches!(wait_reply, Reply::List(counts) if matches!(counts[..], [Reply::Int(1..), ..]))
}

fn waitaof_error(error: CommandError, space: &Space) -> Error {
    let CommandError::Rejected { detail, .. } = &error else {
        return error.into_error(space);
    };

    let detail = detail.to_ascii_lowercase();
    if detail.starts_with("unknown command") {
        return Error::unsupported(
            "to wait for the disk, the server must be Redis 7.2 or newer, or Valkey",
        );
    }
    if detail.contains("appendonly") {
        return Error::config(
            "the server writes no append-only file, so no lock is on its disk: set appendonly yes",
        );
    }

    error.into_error(space)
}

async fn run_confirmations(node: Weak<Node>, confirmations: Arc<Confirmations>) {
    loop {
        confirmations.changed.notified().await;
        loop {
            let Some(node) = node.upgrade().filter(|node| !node.is_closed()) else {
                return confirmations.fail_all();
            };

            let (batch, callbacks) = confirmations.take_batch();
            if batch.is_empty() {
                break;
            }
            node.confirm_batch(batch, callbacks).await;
        }
    }
}
