//! Server faults: restarts, flushes, failovers and slot migrations.
//!
//! Each fault runs as a task that changes the simulated servers at its start and at its end. One
//! that loses writes records that in the history, so that the checkers can excuse the affected
//! holds.

use super::cluster::{SHARDS, slot_of};
use super::keyspace::Keyspace;
use super::shard::ServerState;
use super::{Deployment, ServerId, lock_key, with};
use crate::executor::{now, sleep, sleep_until, with_random};
use crate::fault::{Fault, FaultKind};
use crate::history;
use crate::scenario::{Comeback, LOCK_NAMES};
use std::time::Duration;

/// How long after a failover the failed primary returns as a replica.
const REJOIN_DELAY: Duration = Duration::from_secs(40);

/// Sentinels report the new primary immediately, but publish the switch up to this much later.
const MAX_ANNOUNCEMENT_DELAY: Duration = Duration::from_secs(1);

/// The shortest time from a sentinel's choice of a replica to its promotion.
const PROMOTION_DELAY: Duration = Duration::from_millis(50);

/// How long the old primary still accepts writes after a planned switch.
const DEMOTION_DELAY: Duration = Duration::from_secs(10);

/// Injects a fault, unless its server is already down or a failover would leave no replica.
pub(crate) async fn inject(fault: Fault) {
    if with(|redis| redis.shards.len()) <= fault.server {
        return;
    }

    let (id, is_running, has_spare_replica) = with(|redis| {
        let id = redis.primary(fault.server);
        let is_running = redis.server(id).state == ServerState::Running;
        (
            id,
            is_running,
            // One replica would be promoted, and another must remain.
            redis.shards[id.shard].replica_count(id.index) > 1,
        )
    });
    match fault.kind {
        _ if !is_running => {}
        FaultKind::ForgetScripts => with(|redis| redis.server_mut(id).scripts.clear()),
        FaultKind::DeadConnections | FaultKind::CloseConnections => {
            with(|redis| redis.kill_connections(fault))
        }
        FaultKind::Flush => with(|redis| {
            redis.server_mut(id).flushes += 1;
            redis.flush_keys(id, fault);
        }),
        FaultKind::Restart | FaultKind::RestartEmpty => restart(id, fault).await,
        FaultKind::PrimaryKilled | FaultKind::PrimaryVanishes if has_spare_replica => {
            fail_over(id, fault).await;
        }
        FaultKind::SplitBrain if has_spare_replica => split_brain(id, fault).await,
        FaultKind::PlannedFailover if has_spare_replica => fail_over_as_planned(id, fault).await,
        FaultKind::AbortedFailover if has_spare_replica => abort_failover(id, fault).await,
        FaultKind::MigrateSlot => migrate(fault).await,
        _ => {}
    }
}

async fn restart(id: ServerId, fault: Fault) {
    with(|redis| redis.stop(id, ServerState::Killed));
    sleep_until(fault.until).await;
    with(|redis| {
        if fault.kind == FaultKind::RestartEmpty {
            redis.flush_keys(id, fault);
        }

        let is_replaced =
            fault.kind == FaultKind::RestartEmpty && redis.comeback == Comeback::Replacement;
        let server = redis.server_mut(id);
        server.start();
        if is_replaced {
            server.started_at = None;
        }
        if let Some(keys) = server.snapshot.clone() {
            server.keys = keys;
        }
    });
}

async fn fail_over(old: ServerId, fault: Fault) {
    let is_killed = fault.kind == FaultKind::PrimaryKilled;
    let state = if is_killed {
        ServerState::Killed
    } else {
        ServerState::Vanished
    };
    with(|redis| redis.stop(old, state));
    if with(|redis| redis.shards[old.shard].stop_replication()) {
        history::record_data_loss(fault, fault.from..fault.until);
    }
    sleep_until(fault.until).await;
    promote(old.shard).await;
    sleep(REJOIN_DELAY).await;
    with(|redis| redis.demote(old));
}

/// Promotes a replica while the old primary still accepts writes, until the fault ends.
async fn split_brain(old: ServerId, fault: Fault) {
    with(|redis| redis.shards[old.shard].stop_replication());
    history::record_data_loss(fault, fault.from..fault.until + MAX_ANNOUNCEMENT_DELAY);
    promote(old.shard).await;
    sleep_until(fault.until).await;
    with(|redis| redis.demote(old));
}

async fn promote(shard: usize) {
    with(|redis| redis.shards[shard].promote());
    sleep(with_random(|random| random.up_to(MAX_ANNOUNCEMENT_DELAY))).await;
    announce("+switch-master", "primary");
}

/// Records no data loss, so the checkers excuse no second holder.
async fn fail_over_as_planned(old: ServerId, fault: Fault) {
    announce_selection(old);
    sleep(PROMOTION_DELAY).await;
    with(|redis| {
        redis.shards[old.shard].stop_replication();
        redis.shards[old.shard].promote();
        redis.disconnect(redis.primary(old.shard), false);
        redis.outdated_primary = Some(old);
    });

    sleep_until(fault.until).await;
    with(|redis| {
        redis.outdated_primary = None;
        redis.selected_replica = None;
    });
    announce("+switch-master", "primary");

    sleep(DEMOTION_DELAY).await;
    with(|redis| redis.demote(old));
}

async fn abort_failover(primary: ServerId, fault: Fault) {
    announce_selection(primary);
    sleep_until(fault.until).await;

    with(|redis| redis.selected_replica = None);
    let message = format!("master primary {} 6379", primary.host());
    announce("-failover-abort-slave-timeout", &message);
}

fn announce_selection(primary: ServerId) {
    let index = with(|redis| redis.shards[primary.shard].next_primary());
    let replica = ServerId { index, ..primary };
    with(|redis| redis.selected_replica = Some(replica));

    let replica = replica.host();
    let message = format!(
        "slave {replica}:6379 {replica} 6379 @ primary {} 6379",
        primary.host()
    );
    announce("+selected-slave", &message);
}

fn announce(channel: &str, message: &str) {
    with(|redis| {
        redis.publish(None, channel, message);
        redis.flush_replies();
    });
}

/// Moves the slot of the first lock to the next shard, one key at a time.
async fn migrate(fault: Fault) {
    let slot = slot_of(&lock_key(LOCK_NAMES[0]));
    let Some((source, target)) = with(|redis| {
        let slots = redis
            .slots
            .as_mut()
            .filter(|slots| slots.migrating.is_none())?;
        let source = slots.owner(slot);
        slots.migrating = Some((slot, (source + 1) % SHARDS));
        Some((source, (source + 1) % SHARDS))
    }) else {
        return;
    };
    // A few keys move at random times during the fault, and the rest at its end.
    for _ in 0..4 {
        sleep(with_random(|random| {
            random.up_to((fault.until - fault.from) / 4)
        }))
        .await;
        with(|redis| redis.move_key(slot, source, target));
    }
    sleep_until(fault.until).await;
    with(|redis| {
        while redis.move_key(slot, source, target) {}
        let slots = redis.slots.as_mut().expect("only a Cluster migrates");
        slots.moved.extend(slots.migrating.take());
    });
}

impl Deployment {
    fn stop(&mut self, id: ServerId, state: ServerState) {
        self.disconnect(id, state == ServerState::Vanished);
        let server = self.server_mut(id);
        server.state = state;
        // The count is part of the server's run ID, by which clients notice a restart.
        server.restarts += 1;
        server.scripts.clear();
        server.start_quarantine();
    }

    /// Makes a former primary a replica. Sentinels also close its connections; a Cluster does not.
    fn demote(&mut self, id: ServerId) {
        if self.slots.is_none() {
            self.disconnect(id, false);
        }
        let server = self.server_mut(id);
        if server.state != ServerState::Running {
            server.start();
        }
        server.accepts_writes = false;
        server.keys = Keyspace::default();
    }

    /// Deletes a server's keys. That counts as a data loss only once all servers were flushed,
    /// since Redlock tolerates the loss of the others.
    fn flush_keys(&mut self, id: ServerId, cause: Fault) {
        let Keyspace(removed) = std::mem::take(&mut self.server_mut(id).keys);
        self.replicate(id, removed.into_keys().collect());
        self.server_mut(id).start_quarantine();
        self.flushed_shards.insert(id.shard, now());
        // Only Redlock has each lock on several servers.
        if self.slots.is_some() || self.flushed_shards.len() == self.shards.len() {
            history::record_data_loss(cause, now()..now());
        }
    }

    /// Called before each command, which is as good as at the snapshot's own time.
    pub(super) fn save_snapshot_if_due(&mut self, id: ServerId) {
        if matches!(self.comeback, Comeback::Snapshot(at) if at <= now()) {
            let server = self.server_mut(id);
            server.snapshot.get_or_insert_with(|| server.keys.clone());
        }
    }

    /// Moves a random key of a slot. Returns false if none is left.
    fn move_key(&mut self, slot: usize, source: usize, target: usize) -> bool {
        let source = self.primary(source);
        let target = self.primary(target);
        let keys = self
            .server(source)
            .keys
            .0
            .keys()
            .filter(|key| slot_of(key) == slot);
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
