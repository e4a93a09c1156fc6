//! Reads from `INFO replication` which replicas of a primary are online, and which still sync.

use super::info::{Info, subfield};
use leasehold_core::Instant;
use std::time::Duration;

/// The prefixes of the states in which a replica has yet to receive its first snapshot, in Redis,
/// Valkey and Dragonfly. Any other state counts as online, since waiting is the safe choice.
const SYNC_STATES: [&str; 6] = [
    "wait_",
    "send_bulk",
    "bg_transfer",
    "rdb_",
    "preparation",
    "full_sync",
];

/// Redis calls a replica online once the snapshot is sent, but loading it can take minutes. The
/// replica meanwhile sends a sign of life each second, and acknowledges nothing. A replica that is
/// in sync acknowledges each second, so after this long the two cannot be confused.
const LOADING_DETECTION_DELAY: Duration = Duration::from_secs(3);

/// After a longer gap between two readings, a replica may have come into sync and been replaced by
/// a new one at the same address. Surveys are closer together than this while a claim waits.
const MAX_READING_INTERVAL: Duration = Duration::from_secs(3);

/// The most seconds since the last sign of life of a replica that counts as loading, and not hung.
const MAX_LOADING_LAG_SECS: u64 = 1;

/// A replica acknowledges each second. One that was silent for longer than this counts as hung.
const MAX_RESPONDING_LAG_SECS: u64 = 2;

/// The replicas that a primary lists. A follower without a port is a tool, and is left out.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replicas {
    /// The addresses of those that are in sync, or were when they last responded.
    pub(crate) online: Vec<String>,
    /// How many are in a full synchronization.
    pub(crate) syncing: usize,
    /// True if an online one has just sent a sign of life.
    pub(crate) is_responding: bool,
    /// True if an online one has ever acknowledged a write.
    pub(crate) has_acknowledged: bool,
}

/// What a client remembers between two readings, to recognize a replica that loads its snapshot.
#[derive(Default)]
pub(crate) struct OnlineReplicas {
    /// Set while no replica has acknowledged anything, although some are called online.
    unacknowledged: Option<Unacknowledged>,
}

/// A series of readings in which the same replicas had acknowledged nothing.
struct Unacknowledged {
    addresses: Vec<String>,
    first_read_at: Instant,
    last_read_at: Instant,
}

impl OnlineReplicas {
    /// Classifies the replicas in a reply to `INFO replication`.
    pub(crate) fn update(&mut self, info: &Info, now: Instant) -> Replicas {
        let mut online = ReplicaLine::all_in(info);
        let listed_count = online.len();
        online.retain(|replica| !replica.awaits_snapshot());

        // Before the primary's first write, there is nothing to acknowledge.
        let has_written = info.number("master_repl_offset") != Some(0);
        let has_acknowledged = online
            .iter()
            .any(|replica| !has_written || replica.number("offset") != Some(0));

        // A replica that keeps sending signs of life, but acknowledges nothing, loads its snapshot.
        if online.is_empty() || has_acknowledged {
            self.unacknowledged = None;
        } else if self.record_unacknowledged(&online, now) >= LOADING_DETECTION_DELAY {
            online.retain(|replica| !replica.may_be_loading());
        }

        Replicas {
            online: online.iter().map(ReplicaLine::address).collect(),
            syncing: listed_count - online.len(),
            is_responding: online.iter().any(ReplicaLine::is_responding),
            has_acknowledged,
        }
    }

    /// Returns for how long these replicas have been seen to acknowledge nothing.
    fn record_unacknowledged(&mut self, replicas: &[ReplicaLine<'_>], now: Instant) -> Duration {
        let addresses: Vec<String> = replicas.iter().map(ReplicaLine::address).collect();
        let is_continued = |series: &Unacknowledged| {
            series.addresses == addresses && now.since(series.last_read_at) <= MAX_READING_INTERVAL
        };
        let first_read_at = match &self.unacknowledged {
            Some(series) if is_continued(series) => series.first_read_at,
            _ => now,
        };

        self.unacknowledged = Some(Unacknowledged {
            addresses,
            first_read_at,
            last_read_at: now,
        });
        now.since(first_read_at)
    }
}

/// A replica's line of `INFO`. `None` if the server counts the replica without describing it.
struct ReplicaLine<'a>(Option<&'a str>);

impl<'a> ReplicaLine<'a> {
    fn all_in(info: &'a Info) -> Vec<ReplicaLine<'a>> {
        let connected = info.number("connected_slaves");
        let connected = connected.and_then(|count| u16::try_from(count).ok());
        (0..connected.unwrap_or(0))
            .map(|index| ReplicaLine(info.field(&format!("slave{index}"))))
            .filter(|replica| replica.number("port") != Some(0))
            .collect()
    }

    fn awaits_snapshot(&self) -> bool {
        self.field("state")
            .is_some_and(|state| SYNC_STATES.iter().any(|prefix| state.starts_with(prefix)))
    }

    fn may_be_loading(&self) -> bool {
        self.number("lag")
            .is_some_and(|lag| lag <= MAX_LOADING_LAG_SECS)
    }

    fn is_responding(&self) -> bool {
        self.number("lag")
            .is_none_or(|lag| lag <= MAX_RESPONDING_LAG_SECS)
    }

    fn address(&self) -> String {
        match (self.field("ip"), self.field("port")) {
            (Some(ip), Some(port)) => format!("{ip}:{port}"),
            _ => "(unknown address)".to_owned(),
        }
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    fn field(&self, name: &str) -> Option<&'a str> {
        subfield(self.0?, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(0);

    fn count_online(replicas: &mut OnlineReplicas, fields: &str, now: Instant) -> usize {
        let info = format!("connected_slaves:1\r\nslave0:ip=h,port=1,{fields}\r\n");
        replicas.update(&Info::parse(&info), now).online.len()
    }

    #[test]
    fn only_replica_without_snapshot_is_offline() {
        for (state, online) in [
            ("wait_bgsave", 0),
            ("send_bulk", 0),
            ("send_bulk_and_stream", 0),
            ("online", 1),
            ("of_a_later_version", 1),
        ] {
            let fields = format!("state={state},offset=0,lag=0");

            let count = count_online(&mut OnlineReplicas::default(), &fields, START);

            assert_eq!(count, online, "{state}");
        }
    }

    #[test]
    fn replica_that_is_only_counted_is_online() {
        let info = Info::parse("connected_slaves:1\r\n");

        let replicas = OnlineReplicas::default().update(&info, START);

        assert_eq!((replicas.online.len(), replicas.is_responding), (1, true));
    }

    #[test]
    fn follower_without_port_is_no_replica() {
        let info = "connected_slaves:1\r\nslave0:ip=h,port=0,state=online,offset=9,lag=0\r\n";

        let replicas = OnlineReplicas::default().update(&Info::parse(info), START);

        assert_eq!((replicas.online.len(), replicas.syncing), (0, 0));
    }

    #[test]
    fn each_new_replica_gets_the_whole_delay() {
        let fresh = "state=online,offset=0,lag=0";
        for (port, idle_secs) in [(1, 3600), (2, 1)] {
            let mut replicas = OnlineReplicas::default();
            let at = |secs| START + Duration::from_secs(secs);
            let earlier = format!("connected_slaves:1\r\nslave0:ip=h,port={port},{fresh}\r\n");
            let earlier = Info::parse(&earlier);
            let readings = [0, 1, 2, 3, 4, 5].map(|secs| replicas.update(&earlier, at(secs)));
            assert!(readings[5].online.is_empty());

            let counts = [0, 1, 2, 3]
                .map(|secs| count_online(&mut replicas, fresh, at(5 + idle_secs + secs)));

            assert_eq!(counts, [1, 1, 1, 0], "port {port}");
        }
    }

    #[test]
    fn loading_replica_is_told_from_a_hung_one() {
        for (later, online) in [
            ("offset=0,lag=1", 0),
            ("offset=0,lag=3", 1),
            ("offset=9,lag=0", 1),
        ] {
            let mut replicas = OnlineReplicas::default();
            count_online(&mut replicas, "state=online,offset=0,lag=0", START);

            let fields = format!("state=online,{later}");
            let count = count_online(&mut replicas, &fields, START + LOADING_DETECTION_DELAY);

            assert_eq!(count, online, "{later}");
        }
    }
}
