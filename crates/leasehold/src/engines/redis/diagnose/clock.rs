//! Compares the server's clock with ours, with its earlier readings, and with the token counter.

use super::replication::replica_addresses;
use super::server::Server;
use super::server::{items, number, text, words};
use crate::engines::redis::transport::connection::Connection;
use crate::error::Error;
use crate::finding::Finding;
use crate::finding::text::humane;
use futures_util::future::join_all;
use leasehold_core::Instant;
use leasehold_wire::Reply;
use std::time::Duration;

/// The largest difference in clock rates that the library tolerates, in parts per million.
const DRIFT_PPM: i128 = 10_000;

/// Equal to the safety margin by which a holder with a TTL of 10 s stops before its lease expires.
const REPLICA_APART_US: i128 = 100_000;

/// A reply to `TIME`, with the local times of the request and the reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading {
    asked: Instant,
    answered: Instant,
    wall_us: i128,
    server_us: i128,
}

/// Reads a server's clock three times, and returns the reading with the shortest round trip.
pub(super) async fn read(server: &Server, by: &Connection) -> Result<Option<ClockReading>, Error> {
    let mut best: Option<ClockReading> = None;
    for _ in 0..3 {
        let (asked, wall_us) = (server.world.now(), server.world.wall_micros().into());
        let reply = server.request_on(by, vec![words(["TIME"])]).await?.remove(0);
        let Some(server_us) = time(&reply) else { return Ok(None) };
        let reading = ClockReading { asked, answered: server.world.now(), wall_us, server_us };
        best = best.filter(|best| best.trip() <= reading.trip()).or(Some(reading));
    }
    Ok(best)
}

fn time(reply: &Reply) -> Option<i128> {
    let [seconds, micros] = items(reply) else { return None };
    Some(i128::from(number(seconds)?) * 1_000_000 + i128::from(number(micros)?))
}

impl ClockReading {
    fn trip(&self) -> Duration {
        self.answered.since(self.asked)
    }

    /// Returns how far the server is ahead of our wall clock, and the possible error. Half of the
    /// round trip is subtracted.
    fn ahead(&self) -> (i128, i128) {
        let half = self.trip().as_micros() as i128 / 2;
        (self.server_us - self.wall_us - half, half)
    }
}

/// Checks the clock's offset and rate. `readings` are in chronological order.
pub(super) fn checks(server: &Server, readings: &[ClockReading]) -> Vec<Finding> {
    let Some(first) = readings.first() else { return Vec::new() };
    vec![offset(first), rate(readings, server)]
}

fn offset(reading: &ClockReading) -> Finding {
    let id = "redis.clock";
    let (ahead, doubt) = reading.ahead();
    let apart = ahead.unsigned_abs().saturating_sub(doubt.unsigned_abs());
    let way = if ahead < 0 { "behind" } else { "ahead of" };
    let seen = format!(
        "the server is {} {way} this host, ± {}",
        span(ahead.unsigned_abs()),
        span(doubt.unsigned_abs())
    );
    if apart < 1_000_000 {
        return Finding::ok(id, "the server's clock agrees with this host's", seen);
    }
    Finding::warning(id, "the server's clock and this host's differ", seen)
        .means(
            "one of the two is not synchronised. Leases do not compare clocks, so locks stay safe as long as neither is stepped; a step \
            forward of the server's clock expires leases early, so two may hold the lock. After data loss, tokens depend on the server's clock",
        )
        .remedy("timedatectl timesync-status || chronyc tracking    # on both hosts: which one is wrong? Slew it, do not step it")
}

/// Checks the clocks of the replicas against that of their primary. `None` if there are none.
pub(super) async fn replicas(server: &Server, own: &ClockReading) -> Option<Finding> {
    let id = "redis.replica_clocks";
    let replicas = replica_addresses(server);
    let count = replicas.len();
    let read = join_all(replicas.into_iter().map(|(host, port)| async move {
        let by = server.replica(&host, port).await.ok()?;
        Some((format!("{host}:{port}"), read(server, &by).await.ok()??))
    }));
    let (own, own_doubt) = own.ahead();
    let seen: Vec<(String, i128, i128)> = read
        .await
        .into_iter()
        .flatten()
        .map(|(place, reading)| (place, reading.ahead().0 - own, reading.ahead().1 + own_doubt))
        .collect();
    let Some((place, ahead, doubt)) =
        seen.iter().max_by_key(|(_, ahead, doubt)| ahead.abs() - doubt)
    else {
        let what = format!("{count} connected, none of which this host reaches");
        let unseen = || Finding::note(id, "the clocks of the replicas cannot be seen", what);
        let means =
            "nothing by itself; a replica with a wrong clock endangers locks once it takes over";
        return (count > 0).then(|| unseen().means(means));
    };
    let way = if *ahead < 0 { "behind" } else { "ahead of" };
    let what = format!(
        "{place} is {} {way} the primary, ± {}",
        span(ahead.unsigned_abs()),
        span(doubt.unsigned_abs())
    );
    if ahead.abs() - doubt < REPLICA_APART_US {
        return Some(Finding::ok(id, "the clocks of primary and replicas agree", what));
    }
    let means = if *ahead < 0 {
        "if it takes over, the leases of dead holders expire that much later, and tokens may fall if it lacks the last grants"
    } else {
        "lease expiry is replicated as a wall-clock time. If this replica takes over, leases expire that much earlier, and a second client \
        may hold before the first is notified"
    };
    let remedy =
        "timedatectl timesync-status || chronyc tracking    # on both hosts: which one is wrong?";
    Some(
        Finding::warning(id, "the clocks of primary and replicas differ", what)
            .means(means)
            .remedy(remedy),
    )
}

/// Checks the rate of the clock. Counts only a deviation that network delay cannot explain.
fn rate(readings: &[ClockReading], server: &Server) -> Finding {
    let id = "redis.clock_rate";
    let pairs = || {
        readings
            .iter()
            .enumerate()
            .flat_map(|(at, a)| readings[at + 1..].iter().map(move |b| (a, b)))
    };
    let worst = pairs()
        .map(|(a, b)| deviation(a, b))
        .max_by_key(|excess| excess.unsigned_abs())
        .unwrap_or(0);
    let whole = readings[readings.len() - 1].answered.since(readings[0].asked);
    if worst == 0 {
        let seen = format!(
            "over {} no reading was off by more than its own round trip and 1 %",
            humane(whole)
        );
        return Finding::ok(id, "the server's clock runs at this host's rate", seen);
    }
    let way = if worst < 0 { "lost" } else { "gained" };
    let seen = format!(
        "over {} it {way} at least {} on this host's steady clock",
        humane(whole),
        span(worst.unsigned_abs())
    );
    Finding::danger(id, "the server's clock jumped, or runs at another rate", seen)
        .means(
            "leases assume that clock rates differ by at most 1 %. A fast clock expires leases early, so the lock is granted again while \
            its holder still runs. A slow clock delays waiters, and tokens may fall if the data is lost too",
        )
        .remedy(format!("chronyc tracking    # on {}: let it be slewed, never stepped", server.host()))
}

/// Returns by how many µs the server's clock certainly gained beyond the allowed drift. Negative if
/// it lost.
fn deviation(a: &ClockReading, b: &ClockReading) -> i128 {
    let passed = b.server_us - a.server_us;
    let least = b.asked.since(a.answered).as_micros() as i128;
    let most = b.answered.since(a.asked).as_micros() as i128;
    let (least, most) =
        (least - least * DRIFT_PPM / 1_000_000 - 1, most + most * DRIFT_PPM / 1_000_000 + 1);
    if passed > most {
        passed - most
    } else if passed < least {
        passed - least
    } else {
        0
    }
}

/// Checks the token counter, which also reveals whether the clock has gone backwards.
pub(super) fn counter(
    server: &Server,
    replies: &[Reply],
    reading: &ClockReading,
) -> Option<Finding> {
    let id = "redis.counter";
    let key = &*server.keys().counter;
    let [value, left] = replies else { return None };
    if matches!(value, Reply::Nil) {
        return Some(Finding::ok(id, "tokens begin at the server's clock", "no counter yet"));
    }
    let shown = shown(key);
    let misused = |seen: String| {
        Finding::danger(id, "the token counter's key is in use by something else", seen)
            .means("locks do not work: no token can be issued, so no client can connect")
            .remedy(server.command(["DEL", key]) + "    # once the client that wrote it is stopped")
    };
    let counter = match value {
        Reply::Error(code, _) if code == "WRONGTYPE" => {
            return Some(misused(format!("{shown} is not a string")));
        }
        Reply::Error(..) => return None,
        said => match text(said).and_then(|text| text.parse::<i128>().ok()) {
            Some(counter) => counter,
            None => return Some(misused(format!("{shown} is not a number"))),
        },
    };
    let ahead = counter - reading.server_us;
    let seen = format!(
        "the counter is {} {} the server's clock",
        span(ahead.unsigned_abs()),
        if ahead > 0 { "ahead of" } else { "behind" }
    );
    if ahead > 1_000_000 {
        return Some(
            Finding::warning(id, "the server's clock went back since it gave tokens", seen)
                .means("locks stay safe while the server keeps its data; if that is lost before the clock has caught up, tokens are issued twice")
                .remedy("# keep the data (see redis.persistence) until the clock has caught up"),
        );
    }
    if number(left).is_some_and(|left| left >= 0) {
        return Some(
            Finding::warning(id, "the token counter has an expiry", seen)
                .means("once it expires, tokens depend on the server's clock alone; the next client that connects fixes that")
                .remedy(server.command(["PERSIST", key])),
        );
    }
    Some(Finding::ok(id, "tokens rise with the server's clock", seen))
}

fn shown(key: &str) -> String {
    key.replace('\u{1}', "\\x01")
}

fn span(us: u128) -> String {
    match u64::try_from(us).unwrap_or(u64::MAX) {
        us @ 0..1000 => format!("{us}µs"),
        us => humane(Duration::from_micros(us)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(zero: Instant, asked_ms: u64, answered_ms: u64, server_ms: i128) -> ClockReading {
        let at = |ms| zero + Duration::from_millis(ms);
        ClockReading {
            asked: at(asked_ms),
            answered: at(answered_ms),
            wall_us: 0,
            server_us: server_ms * 1000,
        }
    }

    #[test]
    fn a_slow_answer_is_no_jump_and_a_jump_is_one() {
        let zero = Instant::from_nanos(0);
        let off = |server_ms| {
            deviation(&reading(zero, 0, 10, 5), &reading(zero, 1000, 1500, server_ms)) / 1000
        };
        for well in [1000, 1250, 1500] {
            assert_eq!(off(well), 0, "{well}");
        }
        // At most 1500 ms and 1 % may have passed, at least 990 ms less 1 %.
        assert!((1479..=1480).contains(&off(3000)), "{}", off(3000));
        assert!(off(900) < 0);
    }

    #[test]
    fn the_offset_is_corrected_by_half_the_round_trip() {
        let zero = Instant::from_nanos(0);
        let told = ClockReading { wall_us: 1_000_000, ..reading(zero, 0, 400, 1200) };
        assert_eq!(told.ahead(), (0, 200_000));
    }
}
