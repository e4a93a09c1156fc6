//! Decides from `INFO replication` whether a primary has a replica for which `replicas=auto` waits.

use crate::error::Error;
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
/// a new one at the same address. A waiter's retries are closer together than this.
const MAX_READING_INTERVAL: Duration = Duration::from_secs(3);

/// The most seconds since the last sign of life of a replica that counts as loading, and not hung.
const MAX_LOADING_LAG_SECS: u64 = 1;

/// What a client has learnt about the replicas of one server.
#[derive(Default)]
pub(crate) struct OnlineReplicas {
    /// The addresses of those that were online at the last confirmation.
    addresses: Vec<String>,
    /// Set while no replica has acknowledged anything, although some are called online.
    unacknowledged: Option<Unacknowledged>,
    /// When the last confirmation failed because they were silent, and its error.
    pub(super) silence: Option<(Instant, Error)>,
}

/// A series of readings in which the same replicas had acknowledged nothing.
struct Unacknowledged {
    addresses: Vec<String>,
    first_read_at: Instant,
    last_read_at: Instant,
}

impl OnlineReplicas {
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Takes in the text of `INFO replication`, which lists `connected` replicas. The server must
    /// have executed a write just before.
    pub(super) fn update(&mut self, info: &str, connected: u32, now: Instant) {
        let mut lines: Vec<Option<&str>> = (0..connected).map(|i| replica_line(info, i)).collect();
        lines.retain(|line| !line.is_some_and(awaits_snapshot));

        let has_no_ack = |line: &Option<&str>| number(*line, "offset") == Some(0);
        if lines.is_empty() || !lines.iter().all(has_no_ack) {
            self.unacknowledged = None;
        } else if self.record_unacknowledged(&lines, now) >= LOADING_DETECTION_DELAY {
            lines.retain(|line| number(*line, "lag").is_none_or(|lag| lag > MAX_LOADING_LAG_SECS));
        }

        self.addresses = lines.into_iter().map(address).collect();
    }

    /// Returns for how long these replicas have been seen to acknowledge nothing.
    fn record_unacknowledged(&mut self, lines: &[Option<&str>], now: Instant) -> Duration {
        let addresses: Vec<String> = lines.iter().copied().map(address).collect();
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

    /// Records that a replica has acknowledged a write.
    pub(super) fn on_acknowledged(&mut self) {
        self.unacknowledged = None;
    }
}

/// Returns `None` if the server counts a replica without describing it.
fn replica_line(info: &str, index: u32) -> Option<&str> {
    let key = format!("slave{index}:");
    info.lines().find_map(|line| line.strip_prefix(&key))
}

fn awaits_snapshot(line: &str) -> bool {
    replica_field(line, "state")
        .is_some_and(|state| SYNC_STATES.iter().any(|prefix| state.starts_with(prefix)))
}

fn number(line: Option<&str>, name: &str) -> Option<u64> {
    replica_field(line?, name)?.parse().ok()
}

fn address(line: Option<&str>) -> String {
    let field = |name| replica_field(line?, name);
    match (field("ip"), field("port")) {
        (Some(ip), Some(port)) => format!("{ip}:{port}"),
        _ => "(unknown address)".to_owned(),
    }
}

/// Returns a field of a replica's line in `INFO`, such as
/// `ip=10.0.0.2,port=6379,state=online,offset=1234,lag=0`.
pub(crate) fn replica_field<'s>(line: &'s str, name: &str) -> Option<&'s str> {
    line.split(',')
        .find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(0);

    fn count_online(replicas: &mut OnlineReplicas, fields: &str, now: Instant) -> usize {
        let info = format!("role:master\r\nslave0:ip=h,port=1,{fields}\r\n");
        replicas.update(&info, 1, now);
        replicas.addresses().len()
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
        let mut replicas = OnlineReplicas::default();

        replicas.update("role:master\r\nconnected_slaves:1\r\n", 1, START);

        assert_eq!(replicas.addresses().len(), 1);
    }

    #[test]
    fn each_new_replica_gets_the_whole_delay() {
        let fresh = "state=online,offset=0,lag=0";
        for (port, idle_secs) in [(1, 3600), (2, 1)] {
            let mut replicas = OnlineReplicas::default();
            let at = |secs| START + Duration::from_secs(secs);
            let earlier = format!("slave0:ip=h,port={port},{fresh}\r\n");
            (0..=5).for_each(|secs| replicas.update(&earlier, 1, at(secs)));
            assert!(replicas.addresses().is_empty());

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
