//! Server faults: restarts, flushes, failovers and slot migrations.

use super::cluster::{SHARDS, slot_of};
use super::keyspace::Keyspace;
use super::shard::ServerState;
use super::{Deployment, ServerId, lock_key, with};
use crate::executor::{now, sleep, sleep_until, with_random};
use crate::history;
use crate::scene::{Fault, FaultKind, NAMES};
use std::time::Duration;

/// How long after a failover the failed primary returns as a replica.
const REJOIN_DELAY: Duration = Duration::from_secs(40);

/// Sentinels report the new primary immediately, but publish the switch up to this much later.
const MAX_ANNOUNCEMENT_DELAY: Duration = Duration::from_secs(1);

/// Injects a fault, unless its server is already down or a failover would leave no replica.
pub(crate) async fn inject(fault: Fault) {
    let (at, is_running, has_replicas) = with(|it| {
        let at = it.primary(fault.server);
        let is_running = it.server(at).state == ServerState::Running;
        (at, is_running, it.shards[at.shard].replicas_of(at.index) > 1)
    });
    match fault.kind {
        _ if !is_running => {}
        FaultKind::ForgetScripts => with(|it| it.server_mut(at).scripts.clear()),
        FaultKind::Flush => with(|it| it.flush_keys(at, fault)),
        FaultKind::Restart | FaultKind::RestartEmpty => restart(at, fault).await,
        FaultKind::PrimaryKilled | FaultKind::PrimaryVanishes if has_replicas => {
            fail_over(at, fault).await;
        }
        FaultKind::SplitBrain if has_replicas => split(at, fault).await,
        FaultKind::MigrateSlot => migrate(fault).await,
        _ => {}
    }
}

async fn restart(at: ServerId, fault: Fault) {
    with(|it| it.stop(at, ServerState::Killed));
    sleep_until(fault.until).await;
    with(|it| {
        if fault.kind == FaultKind::RestartEmpty {
            it.flush_keys(at, fault);
        }
        it.server_mut(at).state = ServerState::Running;
    });
}

async fn fail_over(old: ServerId, fault: Fault) {
    let is_killed = fault.kind == FaultKind::PrimaryKilled;
    let state = if is_killed { ServerState::Killed } else { ServerState::Vanished };
    with(|it| it.stop(old, state));
    if with(|it| it.shards[old.shard].stop_replication()) {
        history::lose_data(fault, fault.from..fault.until);
    }
    sleep_until(fault.until).await;
    promote(old.shard).await;
    sleep(REJOIN_DELAY).await;
    with(|it| it.demote(old));
}

async fn split(old: ServerId, fault: Fault) {
    with(|it| it.shards[old.shard].stop_replication());
    history::lose_data(fault, fault.from..fault.until + MAX_ANNOUNCEMENT_DELAY);
    promote(old.shard).await;
    sleep_until(fault.until).await;
    with(|it| it.demote(old));
}

async fn promote(shard: usize) {
    with(|it| it.shards[shard].promote());
    sleep(with_random(|random| random.up_to(MAX_ANNOUNCEMENT_DELAY))).await;
    with(|it| {
        it.publish(None, "+switch-master", "primary");
        it.flush();
    });
}

/// Moves the slot of the first lock to the next shard, one key at a time.
async fn migrate(fault: Fault) {
    let slot = slot_of(&lock_key(NAMES[0]));
    let Some((source, target)) = with(|it| {
        let slots = it.slots.as_mut().filter(|slots| slots.migrating.is_none())?;
        let source = slots.owner(slot);
        slots.migrating = Some((slot, (source + 1) % SHARDS));
        Some((source, (source + 1) % SHARDS))
    }) else {
        return;
    };
    for _ in 0..4 {
        sleep(with_random(|random| random.up_to((fault.until - fault.from) / 4))).await;
        with(|it| it.move_key(slot, source, target));
    }
    sleep_until(fault.until).await;
    with(|it| {
        while it.move_key(slot, source, target) {}
        let slots = it.slots.as_mut().expect("only a Cluster migrates");
        slots.moved.extend(slots.migrating.take());
    });
}

impl Deployment {
    fn stop(&mut self, at: ServerId, state: ServerState) {
        self.disconnect(at, state == ServerState::Vanished);
        let server = self.server_mut(at);
        (server.state, server.run) = (state, server.run + 1);
        server.scripts.clear();
    }

    /// Makes a former primary a replica. Sentinels also close its connections; a Cluster does not.
    fn demote(&mut self, at: ServerId) {
        if self.slots.is_none() {
            self.disconnect(at, false);
        }
        let server = self.server_mut(at);
        (server.state, server.accepts_writes) = (ServerState::Running, false);
        server.keys = Keyspace::default();
    }

    /// Records a data loss only once all servers were flushed, since Redlock tolerates the rest.
    fn flush_keys(&mut self, at: ServerId, cause: Fault) {
        self.server_mut(at).keys = Keyspace::default();
        self.flushed.insert(at.shard);
        if self.flushed.len() == self.shards.len() {
            history::lose_data(cause, now()..now());
        }
    }

    /// Moves a random key of a slot. Returns false if none is left.
    fn move_key(&mut self, slot: usize, source: usize, target: usize) -> bool {
        let (source, target) = (self.primary(source), self.primary(target));
        let keys = self.server(source).keys.0.keys().filter(|key| slot_of(key) == slot);
        let keys: Vec<&String> = keys.collect();
        if keys.is_empty() {
            return false;
        }
        let key = with_random(|random| random.pick(&keys)).clone();
        let entry = self.server_mut(source).keys.0.remove(&key);
        self.server_mut(target).keys.put(&key, entry);
        self.replicate(target, vec![key.clone()]);
        self.replicate(source, vec![key]);
        true
    }
}
