//! The faults of a scenario, which start at a time or at a request.
//!
//! A *host* is one client. A grant is *reported* once
//! the caller has received its guard.

use std::time::Duration;

/// A failure that is injected for a period.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Fault {
    /// The kind of fault.
    pub kind: FaultKind,
    /// The index of the affected host; `None` for all.
    pub host: Option<usize>,
    /// For a server fault, the index of the Redlock server or Cluster shard, or 1 for the
    /// database of a fallback. Otherwise 0.
    pub server: usize,
    /// When the fault starts.
    pub from: Duration,
    /// When the fault ends.
    pub until: Duration,
    /// True if a network fault affects every message, instead of about half of them.
    pub is_certain: bool,
}

/// What a fault does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Requests arrive late, even after their sender has given up.
    DelayRequests,
    /// Responses and notifications arrive late.
    DelayReplies,
    /// Requests are executed, but responses and notifications are lost.
    LoseReplies,
    /// Notifications arrive twice, and a proxy sends HTTP requests twice.
    Duplicate,
    /// Requests are rejected with 429.
    Throttle,
    /// Requests get 503, before or after they were executed.
    Unavailable,
    /// No message gets through.
    Partition,
    /// No message gets through to one Redis server, or to one store of a fallback.
    Unreachable,
    /// Open connections stop responding without being closed. New ones work.
    DeadConnections,
    /// The record of the first lock is deleted by hand.
    DeleteRecord,
    /// The process is stopped.
    Pause,
    /// The process is killed.
    Crash,
    /// Redis empties its script cache.
    ForgetScripts,
    /// Redis deletes all keys.
    Flush,
    /// Redis is down, and returns with its data.
    Restart,
    /// Redis is down, and returns without its data.
    RestartEmpty,
    /// The replicas receive no writes.
    ReplicationLag,
    /// The primary's process is killed. At the end of the fault, a replica is promoted.
    PrimaryKilled,
    /// The primary's host stops responding. At the end of the fault, a replica is promoted.
    PrimaryVanishes,
    /// A replica is promoted, and the old primary accepts writes until the end of the fault.
    SplitBrain,
    /// `SENTINEL FAILOVER`: a replica is announced and promoted, but the sentinels name the old
    /// primary until the end of the fault.
    PlannedFailover,
    /// A replica is announced, but never promoted. The sentinels give up at the end of the fault.
    AbortedFailover,
    /// Redis sees the host's connections close, as when its process is killed.
    CloseConnections,
    /// The slot of the first lock moves to another shard.
    MigrateSlot,
    /// One of the three sentinels keeps naming the first primary.
    StaleSentinel,
}

/// A fault or a force-release that starts at a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AimedFault {
    /// The kind of request.
    pub target: RequestKind,
    /// Which request of this kind in the scenario, counted from 1.
    pub nth: u32,
    /// The time from the sending of the request. It arrives after 40 to 60 % of a round trip.
    pub delay: Duration,
    /// What happens then.
    pub effect: Effect,
}

/// A request at which a fault can be aimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestKind {
    /// A claim on a free lock, or a release that passes the lock on. For such a release, the fault
    /// hits the first waiter instead of the sender.
    Grant,
    /// The renewal of a grant that has not been reported yet.
    Confirmation,
    /// The renewal of a hold.
    Renewal,
    /// The release of a hold.
    Release,
    /// The release of a claim that was never reported as held.
    Withdrawal,
    /// The renewal that detaches a hold.
    Detach,
}

/// What an aimed fault does to the request's host, lock or server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Effect {
    /// A fault of this length.
    Fault(FaultKind, Duration),
    /// For this long, the host reaches only one of Redlock's servers.
    CutOffFromMajority(Duration),
    /// The host cannot reach each of Redlock's servers in turn, for this long each.
    RollingPartition(Duration),
    /// For this long, the host cannot reach the database of its fallback.
    CutOffFromDatabase(Duration),
    /// A fault of this length on all shards of a Cluster.
    OnAllShards(FaultKind, Duration),
    /// The operator on this host force-releases the lock.
    Revoke(usize),
}

impl FaultKind {
    /// True if it happens in the store, and so to all clients.
    pub(crate) fn is_in_store(self) -> bool {
        use FaultKind::{AbortedFailover, PlannedFailover, Restart, RestartEmpty, StaleSentinel};
        use FaultKind::{DeleteRecord, Flush, ForgetScripts, MigrateSlot, ReplicationLag};

        self.is_failover()
            || matches!(
                self,
                AbortedFailover
                    | PlannedFailover
                    | DeleteRecord
                    | Flush
                    | ForgetScripts
                    | MigrateSlot
                    | ReplicationLag
                    | Restart
                    | RestartEmpty
                    | StaleSentinel
            )
    }

    pub(crate) fn is_failover(self) -> bool {
        matches!(
            self,
            FaultKind::PrimaryKilled | FaultKind::PrimaryVanishes | FaultKind::SplitBrain
        )
    }
}

impl Fault {
    /// Creates a fault that affects all hosts, or the first server.
    pub fn new(kind: FaultKind, from: Duration, length: Duration) -> Fault {
        Fault {
            kind,
            host: None,
            server: 0,
            from,
            until: from + length,
            is_certain: false,
        }
    }

    pub(crate) fn affects(&self, host: usize) -> bool {
        self.host.is_none_or(|affected| affected == host)
    }
}
