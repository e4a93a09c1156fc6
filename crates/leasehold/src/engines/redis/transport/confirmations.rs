//! Confirms with `WAIT` or `WAITAOF` that a write is on the replicas or on the server's disk.
//!
//! `WAIT` blocks its connection, and only waits for that connection's last write. So it has a
//! dedicated connection, and a write precedes each wait.
//!
//! That connection may lead to a different server than the one that granted the lock, for example
//! after a failover. So the caller also sends a script whose reply proves that this server has the
//! grant.

use super::cluster::Redirect;
use super::connection::{Connection, Values};
use super::errors::{CommandError, REPLICA};
use super::node::{Node, Side};
use super::script::{eval, only_reply, replies};
use crate::engine::Request;
use crate::error::Error;
use crate::world::Unpoisoned;
use leasehold_core::{Durability, Instant};
use leasehold_wire::{Call, Reply, Space};
use redis::{Cmd, cmd};
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// How late the server's reply may arrive after its wait has timed out.
const GRACE: Duration = Duration::from_secs(1);

/// The most time that is reserved for a reply to travel back.
const LONGEST_WAY: Duration = Duration::from_millis(200);

/// The minimum TTL with `appendfsync everysec`. Each renewal waits for the fsync, which takes up to
/// 2 s if the client has several such locks.
const SHORTEST_EVERYSEC: Duration = Duration::from_secs(9);

/// How long to wait for the replicas. After that, the lock is released.
const LAG: Duration = Duration::from_millis(500);

/// The claims that await confirmation on one server. One `WAIT` runs at a time, and confirms all
/// claims that arrived since the previous one.
#[derive(Default)]
pub(crate) struct Confirmations {
    waiting: Mutex<Vec<(Unconfirmed, OnConfirmed)>>,
    changed: Notify,
    started: AtomicBool,
    /// True if the last wait failed.
    pub(crate) lags: AtomicBool,
}

/// A claim that a server has granted, or one that is deferred until the replicas catch up.
struct Unconfirmed {
    request: Request,
    /// The scripts to run before the wait. The last one writes.
    calls: Vec<Call>,
}

/// For each claim of a batch: the reply to its first script, or why it is not durable.
type Results = Vec<Result<Reply, Error>>;

/// Receives the reply to the first script, once the state that the script saw is durable.
pub(crate) type OnConfirmed = Box<dyn FnOnce(Result<Reply, Error>) + Send>;

impl Confirmations {
    fn refuse_all(&self) {
        let gone = || Error::unavailable("the lock's server is gone").maybe_done();
        let waiting = mem::take(&mut *self.waiting.locked());
        waiting.into_iter().for_each(|(_, told)| told(Err(gone())));
    }

    /// Wakes the confirmation task, so that it exits.
    pub(crate) fn close(&self) {
        self.changed.notify_one();
    }

    /// Takes all waiting claims that need the same durability as the first.
    fn take(&self) -> (Vec<Unconfirmed>, Vec<OnConfirmed>) {
        let mut waiting = self.waiting.locked();
        let Some(wanted) = waiting.first().map(|(first, _)| first.request.durability) else {
            return Default::default();
        };
        let (now, later) = mem::take(&mut *waiting)
            .into_iter()
            .partition(|(waiting, _)| waiting.request.durability == wanted);
        *waiting = later;
        now.into_iter().unzip()
    }
}

impl Node {
    /// Runs `calls`, the last of which must write, and confirms that their effect is durable.
    pub(crate) fn confirm(self: &Arc<Node>, request: Request, calls: Vec<Call>, then: OnConfirmed) {
        let confirmations = &self.confirmations;
        confirmations.waiting.locked().push((Unconfirmed { request, calls }, then));
        if !confirmations.started.swap(true, Ordering::AcqRel) {
            self.world.spawn(confirm_all(Arc::downgrade(self), Arc::clone(confirmations)));
        }
        confirmations.changed.notify_one();
        if self.is_closed() {
            confirmations.refuse_all();
        }
    }

    async fn confirm_together(
        self: &Arc<Node>,
        batch: Vec<Unconfirmed>,
        callbacks: Vec<OnConfirmed>,
    ) {
        let now = self.world.now();
        let deadlines = batch.iter().map(|waiting| waiting.request.deadline);
        // Each claim needs its reply before its caller times out.
        let deadline = deadlines.filter(|deadline| *deadline > now).min().unwrap_or(now);
        let confirmed = async {
            let by = self.on_demand(Side::Waits).await?;
            self.wait(&by, &batch, deadline).await
        };
        let confirmed = self.world.until(deadline + GRACE, confirmed).await;
        let confirmed = confirmed.unwrap_or_else(|| {
            Err(Error::unavailable("the server did not confirm in time that the lock is durable"))
        });
        let each = confirmed.unwrap_or_else(|error| vec![Err(error); batch.len()]);
        self.confirmations.lags.store(each.iter().any(Result::is_err), Ordering::Relaxed);
        for (then, confirmed) in callbacks.into_iter().zip(each) {
            then(confirmed.map_err(Error::maybe_done));
        }
    }

    async fn wait(
        &self,
        by: &Connection,
        batch: &[Unconfirmed],
        deadline: Instant,
    ) -> Result<Results, Error> {
        let left = deadline.since(self.world.now());
        // The reply must arrive before the caller times out.
        let left = left - (left / 4).min(LONGEST_WAY);
        match batch[0].request.durability {
            Durability::Server => Ok(batch.iter().map(|_| Ok(Reply::Nil)).collect()),
            Durability::Replicas(need) => {
                self.wait_for_replicas(by, batch, (need, left.min(LAG))).await
            }
            Durability::Fsync => self.wait_for_disk(by, batch, left).await,
        }
    }

    async fn wait_for_replicas(
        &self,
        by: &Connection,
        batch: &[Unconfirmed],
        (need, left): (u8, Duration),
    ) -> Result<Results, Error> {
        let deadline = self.world.now() + left + GRACE;
        let (mut commands, wait) = (writes(batch), words("WAIT", &[need.into()], left));
        commands.push(cmd("INFO").arg("replication").clone());
        // Both are sent immediately, in this order.
        let (written, waited) = (by.request(&commands, deadline), by.request(&[wait], deadline));
        let (written, [info]) = self.written(by, batch, written.await)?;
        if let Some(exist) = connected_replicas(&info)
            && exist < need.into()
        {
            // The pending `WAIT` would block the next one.
            by.close();
            return Err(Error::unavailable(format!(
                "the lock must be on {need} replica{}, and {:?} has {exist}: connect more replicas, or ask for fewer",
                if need == 1 { "" } else { "s" },
                self.target.address
            )));
        }
        match only_reply(waited.await, "WAIT") {
            Ok(Reply::Int(have)) if have < need.into() => {
                Err(Error::unavailable(format!("{have} of {need} replicas had the lock in time")))
            }
            Ok(_) => Ok(written),
            Err(error) => Err(error.into_error(&self.target.space)),
        }
    }

    async fn wait_for_disk(
        &self,
        by: &Connection,
        batch: &[Unconfirmed],
        left: Duration,
    ) -> Result<Results, Error> {
        let (space, deadline) = (&self.target.space, self.world.now() + left + GRACE);
        let wait = |left| words("WAITAOF", &[1, 0], left);
        let mut commands = writes(batch);
        // A server that cannot wait rejects this immediately.
        commands.push(wait(Duration::ZERO));
        commands.push(cmd("CONFIG").arg("GET").arg("appendfsync").clone());
        let (written, [waited, setting]) =
            self.written(by, batch, by.request(&commands, deadline).await)?;
        if matches!(waited, Reply::Error(..)) {
            return Err(no_disk(CommandError::refused(waited, "WAITAOF"), space));
        }
        let in_time = |(waiting, written): (&Unconfirmed, Result<Reply, Error>)| {
            disk_in_time(&setting, waiting.request.terms.ttl).and(written)
        };
        let each: Results = batch.iter().zip(written).map(in_time).collect();
        if is_on_disk(&waited) || each.iter().all(Result::is_err) {
            return Ok(each);
        }
        match only_reply(by.request(&[wait(left)], deadline).await, "WAITAOF") {
            Ok(waited) if is_on_disk(&waited) => Ok(each),
            Ok(_) => Err(Error::unavailable(
                "the server's disk did not have the lock in time (appendfsync says how often it is written)",
            )),
            Err(error) => Err(error.into_error(space)),
        }
    }

    /// Returns the results of the writes, and the replies to the `N` commands after them.
    fn written<const N: usize>(
        &self,
        by: &Connection,
        batch: &[Unconfirmed],
        values: Values,
    ) -> Result<(Results, [Reply; N]), Error> {
        let space = &self.target.space;
        let mut written = replies(values).map_err(|error| error.into_error(space))?;
        let is_replica =
            |answer: &Reply| matches!(answer, Reply::Error(code, _) if code == "READONLY");
        if written.iter().any(is_replica) {
            by.close_because(REPLICA);
            return Err(Error::unavailable(REPLICA));
        }
        let rest = written.split_off(written.len().saturating_sub(N));
        let rest = rest.try_into().map_err(|_| CommandError::Unknown.into_error(space))?;
        let mut written = written.into_iter();
        let of_claim = |waiting: &Unconfirmed| {
            first_reply(written.by_ref().take(waiting.calls.len()).collect(), space)
        };
        Ok((batch.iter().map(of_claim).collect(), rest))
    }
}

/// Sends the scripts' source, since the server may not have them cached.
fn writes(batch: &[Unconfirmed]) -> Vec<Cmd> {
    batch.iter().flat_map(|waiting| &waiting.calls).map(|call| eval(call, true)).collect()
}

/// Returns the first of one claim's replies, unless the server rejected any of its scripts.
fn first_reply(replies: Vec<Reply>, space: &Space) -> Result<Reply, Error> {
    let Some(rejection) = replies.iter().find(|reply| matches!(reply, Reply::Error(..))) else {
        return replies.into_iter().next().ok_or_else(|| CommandError::Unknown.into_error(space));
    };
    let error = CommandError::refused(rejection.clone(), "EVAL");
    Err(match Redirect::of(&error) {
        Some(_) => Error::unavailable("the lock is moving to another node"),
        None => error.into_error(space),
    })
}

/// Checks whether `appendfsync` lets a lock reach the disk in time. Without permission to read the
/// setting, a failed wait reveals the problem instead.
fn disk_in_time(setting: &Reply, ttl: Duration) -> Result<(), Error> {
    let Reply::List(pair) = setting else { return Ok(()) };
    match pair.last() {
        Some(Reply::Bytes(policy)) if policy == b"no" => Err(Error::config(
            "the server never syncs to disk: set appendfsync to always or everysec",
        )),
        Some(Reply::Bytes(policy)) if policy == b"everysec" && ttl < SHORTEST_EVERYSEC => {
            Err(Error::config(format!(
                "the server writes to its disk once a second, so a lock on the disk needs a TTL of at least {SHORTEST_EVERYSEC:?}: use a \
                 longer one, or set appendfsync always"
            )))
        }
        _ => Ok(()),
    }
}

/// Builds `WAIT` or `WAITAOF`. The timeout is at least 1 ms, since zero means forever.
fn words(command: &str, counts: &[u64], limit: Duration) -> Cmd {
    let mut wait = cmd(command);
    wait.arg(counts).arg(u64::try_from(limit.as_millis()).unwrap_or(0).max(1));
    wait
}

fn connected_replicas(info: &Reply) -> Option<u32> {
    let Reply::Bytes(text) = info else { return None };
    let text = String::from_utf8_lossy(text);
    text.lines().find_map(|line| line.strip_prefix("connected_slaves:")?.trim().parse().ok())
}

/// True if the reply to `WAITAOF` counts the server's own disk.
fn is_on_disk(waited: &Reply) -> bool {
    matches!(waited, Reply::List(counts) if matches!(counts[..], [Reply::Int(1..), ..]))
}

fn no_disk(error: CommandError, space: &Space) -> Error {
    let CommandError::Refused { detail, .. } = &error else { return error.into_error(space) };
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

async fn confirm_all(node: Weak<Node>, confirmations: Arc<Confirmations>) {
    loop {
        confirmations.changed.notified().await;
        loop {
            let Some(node) = node.upgrade().filter(|node| !node.is_closed()) else {
                return confirmations.refuse_all();
            };
            let (batch, callbacks) = confirmations.take();
            if batch.is_empty() {
                break;
            }
            node.confirm_together(batch, callbacks).await;
        }
    }
}
