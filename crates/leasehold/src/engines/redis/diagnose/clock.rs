//! Compares the server's clock with ours, with its earlier readings, and with the token counter.
//!
//! The server expires leases by its clock. Clients also raise the token counter to that clock, in
//! µs, so that fencing tokens keep increasing after the server has lost its data.

use super::replication::replica_addresses;
use super::server::Server;
use super::server::{as_list, as_number, as_text, cmd};
use crate::engines::redis::transport::connection::Connection;
use crate::error::Error;
use crate::finding::Finding;
use crate::finding::text::format_duration;
use futures_util::future::join_all;
use leasehold_core::Instant;
use leasehold_wire::Reply;
use leasehold_wire::recovery::MIN_COUNTER;
use std::time::Duration;

/// The largest difference in clock rates that the library tolerates, in parts per million.
const MAX_DRIFT_PPM: i128 = 10_000;

/// A replica whose clock is ahead expires leases early once it takes over. This limit is the margin
/// by which a holder with a TTL of 10 s stops before its lease expires.
const MAX_REPLICA_SKEW_US: i128 = 100_000;

/// A larger difference between the server's clock and this host's gets a warning.
const MAX_HOST_SKEW_US: u128 = 1_000_000;

/// If the token counter is further ahead of the server's clock, that clock has gone back.
const MAX_COUNTER_LEAD_US: i128 = 1_000_000;

/// A reply to `TIME`, with the local times of the request and the reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading {
    sent: Instant,
    received: Instant,
    wall_us: i128,
    server_us: i128,
}

/// Reads a server's clock three times, and returns the reading with the shortest round trip.
pub(super) async fn read_clock(
    server: &Server,
    conn: &Connection,
) -> Result<Option<ClockReading>, Error> {
    let mut best: Option<ClockReading> = None;
    for _ in 0..3 {
        let sent = server.runtime.now();
        let wall_us = server.runtime.wall_micros().into();
        let reply = server
            .request_on(conn, vec![cmd(["TIME"])])
            .await?
            .remove(0);
        let Some(server_us) = parse_time(&reply) else {
            return Ok(None);
        };

        let reading = ClockReading {
            sent,
            received: server.runtime.now(),
            wall_us,
            server_us,
        };
        best = best
            .filter(|best| best.round_trip() <= reading.round_trip())
            .or(Some(reading));
    }

    Ok(best)
}

fn parse_time(reply: &Reply) -> Option<i128> {
    let [seconds, micros] = as_list(reply) else {
        return None;
    };
    Some(i128::from(as_number(seconds)?) * 1_000_000 + i128::from(as_number(micros)?))
}

impl ClockReading {
    fn round_trip(&self) -> Duration {
        self.received.since(self.sent)
    }

    /// Returns how far the server is ahead of our wall clock, and the possible error, both in µs.
    /// It assumes that the server read its clock halfway through the round trip.
    fn offset(&self) -> (i128, i128) {
        let half = self.round_trip().as_micros() as i128 / 2;
        (self.server_us - self.wall_us - half, half)
    }
}

/// Checks the clock's offset and rate. `readings` are in chronological order.
pub(super) fn run_checks(server: &Server, readings: &[ClockReading]) -> Vec<Finding> {
    let Some(first) = readings.first() else {
        return Vec::new();
    };
    vec![check_offset(first), check_rate(readings, server)]
}

fn check_offset(reading: &ClockReading) -> Finding {
    let id = "redis.clock";
    let (skew, margin) = reading.offset();
    let min_skew = skew.unsigned_abs().saturating_sub(margin.unsigned_abs());
    let direction = if skew < 0 { "behind" } else { "ahead of" };
    let detail = format!(
        "the server is {} {direction} this host, ± {}",
        format_us(skew.unsigned_abs()),
        format_us(margin.unsigned_abs())
    );

    if min_skew < MAX_HOST_SKEW_US {
        return Finding::ok(id, "the server's clock agrees with this host's", detail);
    }

    Finding::warning(id, "the server's clock and this host's differ", detail)
        .means(
            "one of the two is not synchronised. Leases do not compare clocks, so locks stay safe as long as neither is stepped; a step \
            forward of the server's clock expires leases early, so two may hold the lock. After data loss, tokens depend on the server's clock",
        )
        .remedy("timedatectl timesync-status || chronyc tracking    # on both hosts: which one is wrong? Slew it, do not step it")
}

/// Checks the clocks of the replicas against that of their primary. `None` if there are none.
pub(super) async fn check_replicas(server: &Server, primary: &ClockReading) -> Option<Finding> {
    let id = "redis.replica_clocks";
    let replicas = replica_addresses(server);
    let count = replicas.len();

    let readings = join_all(replicas.into_iter().map(|(host, port)| async move {
        let conn = server.open_replica(&host, port).await.ok()?;
        Some((
            format!("{host}:{port}"),
            read_clock(server, &conn).await.ok()??,
        ))
    }));

    let (base, base_margin) = primary.offset();
    let skews: Vec<(String, i128, i128)> = readings
        .await
        .into_iter()
        .flatten()
        .map(|(address, reading)| {
            (
                address,
                reading.offset().0 - base,
                reading.offset().1 + base_margin,
            )
        })
        .collect();

    let Some((address, skew, margin)) = skews
        .iter()
        .max_by_key(|(_, skew, margin)| skew.abs() - margin)
    else {
        let detail = format!("{count} connected, none of which this host reaches");
        let unreachable = || Finding::note(id, "the clocks of the replicas cannot be seen", detail);
        let means =
            "nothing by itself; a replica with a wrong clock endangers locks once it takes over";
        return (count > 0).then(|| unreachable().means(means));
    };

    let direction = if *skew < 0 { "behind" } else { "ahead of" };
    let detail = format!(
        "{address} is {} {direction} the primary, ± {}",
        format_us(skew.unsigned_abs()),
        format_us(margin.unsigned_abs())
    );

    if skew.abs() - margin < MAX_REPLICA_SKEW_US {
        return Some(Finding::ok(
            id,
            "the clocks of primary and replicas agree",
            detail,
        ));
    }

    let means = if *skew < 0 {
        "if it takes over, the leases of dead holders expire that much later, and tokens may fall if it lacks the last grants"
    } else {
        "lease expiry is replicated as a wall-clock time. If this replica takes over, leases expire that much earlier, and a second client \
        may hold before the first is notified"
    };
    let remedy =
        "timedatectl timesync-status || chronyc tracking    # on both hosts: which one is wrong?";

    Some(
        Finding::warning(id, "the clocks of primary and replicas differ", detail)
            .means(means)
            .remedy(remedy),
    )
}

/// Checks the rate of the clock. Counts only a deviation that network delay cannot explain.
fn check_rate(readings: &[ClockReading], server: &Server) -> Finding {
    let id = "redis.clock_rate";
    let pairs = || {
        readings
            .iter()
            .enumerate()
            .flat_map(|(i, a)| readings[i + 1..].iter().map(move |b| (a, b)))
    };
    let worst = pairs()
        .map(|(a, b)| deviation(a, b))
        .max_by_key(|excess| excess.unsigned_abs())
        .unwrap_or(0);

    let period = readings[readings.len() - 1]
        .received
        .since(readings[0].sent);

    if worst == 0 {
        let detail = format!(
            "over {} no reading was off by more than its own round trip and 1 %",
            format_duration(period)
        );
        return Finding::ok(id, "the server's clock runs at this host's rate", detail);
    }

    let direction = if worst < 0 { "lost" } else { "gained" };
    let detail = format!(
        "over {} it {direction} at least {} on this host's steady clock",
        format_duration(period),
        format_us(worst.unsigned_abs())
    );

    Finding::danger(id, "the server's clock jumped, or runs at another rate", detail)
        .means(
            "leases assume that clock rates differ by at most 1 %. A fast clock expires leases early, so the lock is granted again while \
            its holder still runs. A slow clock delays waiters, and tokens may fall if the data is lost too",
        )
        .remedy(format!("chronyc tracking    # on {}: let it be slewed, never stepped", server.host()))
}

/// Returns by how many µs the server's clock certainly gained beyond the allowed drift. Negative if
/// it lost.
fn deviation(a: &ClockReading, b: &ClockReading) -> i128 {
    let elapsed = b.server_us - a.server_us;

    // The server read its clock at some point between each request and its reply, which bounds the
    // time that really passed.
    let min = b.sent.since(a.received).as_micros() as i128;
    let max = b.received.since(a.sent).as_micros() as i128;
    let min = min - min * MAX_DRIFT_PPM / 1_000_000 - 1;
    let max = max + max * MAX_DRIFT_PPM / 1_000_000 + 1;

    if elapsed > max {
        elapsed - max
    } else if elapsed < min {
        elapsed - min
    } else {
        0
    }
}

/// Checks the token counter, which also reveals whether the clock has gone backwards. `replies` are
/// those to `GET` and `PTTL` of its key.
pub(super) fn check_counter(
    server: &Server,
    replies: &[Reply],
    reading: &ClockReading,
) -> Option<Finding> {
    let id = "redis.counter";
    let key = &*server.keys().counter;
    let [value, pttl] = replies else { return None };

    if matches!(value, Reply::Nil) {
        return Some(Finding::ok(
            id,
            "tokens begin at the server's clock",
            "no counter yet",
        ));
    }

    let name = escape_key(key);
    let misused = |detail: String| {
        Finding::danger(
            id,
            "the token counter's key is in use by something else",
            detail,
        )
        .means("locks do not work: no token can be issued, so no client can connect")
        .remedy(server.cli_command(["DEL", key]) + "    # once the client that wrote it is stopped")
    };

    let counter = match value {
        Reply::Error(code, _) if code == "WRONGTYPE" => {
            return Some(misused(format!("{name} is not a string")));
        }
        Reply::Error(..) => return None,
        other => match as_text(other).and_then(|text| text.parse::<i128>().ok()) {
            Some(counter) => counter,
            None => return Some(misused(format!("{name} is not a number"))),
        },
    };

    if counter < MIN_COUNTER.into() {
        let detail = "the next client raises the counter, once holders have restored their locks";
        return Some(Finding::ok(
            id,
            "tokens begin at the server's clock",
            detail,
        ));
    }

    let skew = counter - reading.server_us;
    let detail = format!(
        "the counter is {} {} the server's clock",
        format_us(skew.unsigned_abs()),
        if skew > 0 { "ahead of" } else { "behind" }
    );

    if skew > MAX_COUNTER_LEAD_US {
        return Some(
            Finding::warning(id, "the server's clock went back since it gave tokens", detail)
                .means("locks stay safe while the server keeps its data; if that is lost before the clock has caught up, tokens are issued twice")
                .remedy("# keep the data (see redis.persistence) until the clock has caught up"),
        );
    }

    if as_number(pttl).is_some_and(|pttl| pttl >= 0) {
        return Some(
            Finding::warning(id, "the token counter has an expiry", detail)
                .means("once it expires, tokens depend on the server's clock alone; the next client that connects fixes that")
                .remedy(server.cli_command(["PERSIST", key])),
        );
    }

    Some(Finding::ok(
        id,
        "tokens rise with the server's clock",
        detail,
    ))
}

fn escape_key(key: &str) -> String {
    key.replace('\u{1}', "\\x01")
}

fn format_us(us: u128) -> String {
    match u64::try_from(us).unwrap_or(u64::MAX) {
        us @ 0..1000 => format!("{us}µs"),
        us => format_duration(Duration::from_micros(us)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(zero: Instant, sent_ms: u64, received_ms: u64, server_ms: i128) -> ClockReading {
        let at = |ms| zero + Duration::from_millis(ms);
        ClockReading {
            sent: at(sent_ms),
            received: at(received_ms),
            wall_us: 0,
            server_us: server_ms * 1000,
        }
    }

    #[test]
    fn clock_jump_is_detected_but_slow_reply_is_not() {
        let zero = Instant::from_nanos(0);
        let deviation_ms = |server_ms| {
            deviation(
                &reading(zero, 0, 10, 5),
                &reading(zero, 1000, 1500, server_ms),
            ) / 1000
        };

        for plausible in [1000, 1250, 1500] {
            assert_eq!(deviation_ms(plausible), 0, "{plausible}");
        }

        // At most 1500 ms and 1 % may have passed, at least 990 ms less 1 %.
        assert!(
            (1479..=1480).contains(&deviation_ms(3000)),
            "{}",
            deviation_ms(3000)
        );
        assert!(deviation_ms(900) < 0);
    }

    #[test]
    fn offset_is_corrected_by_half_round_trip() {
        let zero = Instant::from_nanos(0);
        let sample = ClockReading {
            wall_us: 1_000_000,
            ..reading(zero, 0, 400, 1200)
        };
        assert_eq!(sample.offset(), (0, 200_000));
    }
}
