//! A primary and its replicas, with asynchronous replication.
//!
//! A write is *in transit* until its arrival time, and is lost if the primary fails before then.
//! Each server of the simulated Redlock is a shard without replicas.

use super::keyspace::{Entry, Keyspace};
use crate::executor::now;
use crate::stores::MAX_TTL;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

pub(super) struct Shard {
    pub(super) servers: Vec<Server>,
    /// The server that the sentinels, or the other Cluster nodes, consider the primary.
    pub(super) primary: usize,
    /// How many writes the primaries have sent to their replicas.
    pub(super) offset: u64,
    /// Shared by all replicas, since they have the same lag.
    replica_keys: Keyspace,
    in_transit: VecDeque<ReplicatedWrite>,
}

#[derive(Default)]
pub(super) struct Server {
    pub(super) keys: Keyspace,
    pub(super) scripts: BTreeSet<String>,
    pub(super) restarts: u32,
    /// `None` if it has run since long before the scenario.
    pub(super) started_at: Option<Duration>,
    /// How often it was flushed since then.
    pub(super) flushes: u32,
    /// How often scripts have called `PERSIST` since then. `None` if it has had many clients.
    pub(super) persists: Option<u32>,
    /// The data that a restart brings back. See [`Comeback::Snapshot`](crate::Comeback::Snapshot).
    pub(super) snapshot: Option<Keyspace>,
    /// True once it has voted in Redlock.
    pub(super) has_voted: bool,
    /// Until this time, a Redlock server must not vote: it may have forgotten a vote that still
    /// counts.
    pub(super) quarantined_until: Duration,
    pub(super) state: ServerState,
    /// A former primary accepts writes until it learns of the failover.
    pub(super) accepts_writes: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ServerState {
    #[default]
    Running,
    /// The process is gone, so its host refuses connections.
    Killed,
    /// The host is gone, and nothing responds.
    Vanished,
}

/// The effect of one command or script.
struct ReplicatedWrite {
    sent_at: Duration,
    arrival: Duration,
    entries: Vec<(String, Option<Entry>)>,
}

impl Server {
    pub(super) fn start(&mut self) {
        self.state = ServerState::Running;
        self.started_at = Some(now());
        self.flushes = 0;
        self.persists = Some(0);
    }

    pub(super) fn is_replica(&self) -> bool {
        self.state == ServerState::Running && !self.accepts_writes
    }

    pub(super) fn uptime(&self) -> Duration {
        const OLD: Duration = Duration::from_hours(1);
        self.started_at.map_or(OLD + now(), |at| now() - at)
    }

    /// Starts the period after a restart or a flush in which a Redlock server must not vote.
    pub(super) fn start_quarantine(&mut self) {
        if self.has_voted {
            self.quarantined_until = now() + MAX_TTL;
        }
    }
}

impl Shard {
    pub(super) fn new(replicas: usize) -> Shard {
        let server = |index| Server {
            accepts_writes: index == 0,
            ..Server::default()
        };
        let servers = (0..=replicas).map(server).collect();
        let in_transit = VecDeque::new();
        Shard {
            servers,
            primary: 0,
            offset: 0,
            replica_keys: Keyspace::default(),
            in_transit,
        }
    }

    /// How many running replicas follow `server`. Only the current primary has any.
    pub(super) fn replica_count(&self, server: usize) -> usize {
        if server == self.primary {
            self.servers.iter().filter(|one| one.is_replica()).count()
        } else {
            0
        }
    }

    /// Sends the primary's current values of these keys to its replicas.
    pub(super) fn replicate(&mut self, keys: Vec<String>, arrival: Duration) {
        let source = &self.servers[self.primary].keys;
        let entries = keys
            .into_iter()
            .map(|key| (key.clone(), source.0.get(&key).cloned()));
        // Writes arrive in order.
        let arrival = self
            .in_transit
            .back()
            .map_or(arrival, |last| last.arrival.max(arrival));
        self.in_transit.push_back(ReplicatedWrite {
            sent_at: now(),
            arrival,
            entries: entries.collect(),
        });
        self.offset += 1;
    }

    /// Applies the writes that have arrived, and returns the replicas' keys.
    pub(super) fn sync_replicas(&mut self) -> &Keyspace {
        while self
            .in_transit
            .front()
            .is_some_and(|write| write.arrival <= now())
        {
            let entries = self
                .in_transit
                .pop_front()
                .into_iter()
                .flat_map(|write| write.entries);
            entries.for_each(|(key, entry)| self.replica_keys.put(&key, entry));
        }
        &self.replica_keys
    }

    /// For how long the replicas have not acknowledged a write.
    pub(super) fn silence(&self) -> Duration {
        let oldest = self.in_transit.iter().find(|write| write.arrival > now());
        oldest.map_or(Duration::ZERO, |write| now() - write.sent_at)
    }

    /// When the write at this offset reaches the replicas.
    pub(super) fn arrival_of(&self, offset: u64) -> Duration {
        let write = self
            .in_transit
            .iter()
            .rev()
            .nth((self.offset - offset) as usize);
        write.map_or(Duration::ZERO, |write| write.arrival)
    }

    /// Disconnects the replicas from the primary. Returns true if a write was lost.
    pub(super) fn stop_replication(&mut self) -> bool {
        self.sync_replicas();
        !std::mem::take(&mut self.in_transit).is_empty()
    }

    /// The replica that a failover would promote.
    pub(super) fn next_primary(&self) -> usize {
        self.servers
            .iter()
            .position(Server::is_replica)
            .expect("a replica is running")
    }

    pub(super) fn promote(&mut self) {
        self.primary = self.next_primary();
        let server = &mut self.servers[self.primary];
        server.keys = self.replica_keys.clone();
        server.accepts_writes = true;
    }
}
