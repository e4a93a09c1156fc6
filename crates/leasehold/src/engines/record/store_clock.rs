//! The clock of a store that is reached over HTTP.
//!
//! The `Date` header may come from a proxy with a different clock, so it never expires a lease. It
//! only suggests that a lease may have expired. The client then has the store timestamp a write,
//! and compares that with the lease's stamp, so that both readings come from the same clock.

use super::leases::StoreTimes;
use crate::error::{Error, ErrorKind};
use crate::net::http::Http;
use crate::world::Unpoisoned;
use leasehold_core::Instant;
use std::sync::Mutex;
use std::time::Duration;

/// A store truncates timestamps to seconds, and its servers' clocks may differ by one more second.
const INEXACT: Duration = Duration::from_secs(2);

/// How long a reading is used. The clock is read at most once in this period.
const READING_LIFE: Duration = Duration::from_secs(5);

/// How long a proxy's clock offset is remembered.
const OFFSET_LIFE: Duration = Duration::from_secs(600);

/// One client's view of the store's clock.
#[derive(Debug, Default)]
pub(crate) struct StoreClock {
    /// When the last attempt started. Locked during an attempt.
    asked: tokio::sync::Mutex<Option<Instant>>,
    last: Mutex<Option<Reading>>,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    stamp: Instant,
    /// When it arrived, by the client's clock.
    seen: Instant,
    /// How far `Date` was ahead of `stamp`.
    date_ahead: Duration,
}

impl StoreClock {
    /// Returns the times for a record that the store has timestamped with `written`.
    pub(crate) fn times(&self, http: &Http, written: Option<Instant>) -> StoreTimes {
        let (now, date) = (http.world().now(), http.server_time());
        let last = *self.last.locked();
        let recent = |life| last.filter(|reading| now.since(reading.seen) < life);
        // No lease may expire early because this client's clock runs fast, or because the store's
        // clock was set back after the reading.
        let read = recent(READING_LIFE).map(|it| it.stamp + now.since(it.seen).mul_f64(0.99));
        let read = read.map(|read| read.min(date + Duration::from_secs(1)));
        let now = read.max(written).unwrap_or(Instant::from_nanos(0));
        let date_ahead = recent(OFFSET_LIFE).map_or(Duration::ZERO, |reading| reading.date_ahead);
        let likely_now = date.before(date_ahead).max(now);
        StoreTimes { written: written.map(|written| written + INEXACT), now, likely_now }
    }

    /// Reads the clock with `probe`, unless there was a recent attempt; waits for one in progress.
    /// After an error, leases are measured with this client's clock alone.
    pub(crate) async fn read(
        &self,
        http: &Http,
        probe: impl Future<Output = Result<Option<Instant>, Error>>,
    ) {
        let mut asked = self.asked.lock().await;
        let now = http.world().now();
        if asked.is_some_and(|asked| now.since(asked) < READING_LIFE) {
            return;
        }
        let outcome = http.world().until(now + READING_LIFE, probe).await;
        // Set only now, so that a cancelled attempt does not keep other callers from reading.
        *asked = Some(now);
        let stamp = match outcome {
            Some(Ok(Some(stamp))) => stamp,
            // A read-only user must not fill the store's log with rejected writes.
            Some(Err(error)) if error.kind() == ErrorKind::Permission => {
                *asked = Some(now + Duration::from_secs(60));
                return;
            }
            _ => return,
        };
        let date_ahead = Some(http.server_time().since(stamp)).filter(|ahead| *ahead > INEXACT);
        let (seen, date_ahead) = (http.world().now(), date_ahead.unwrap_or_default());
        *self.last.locked() = Some(Reading { stamp, seen, date_ahead });
    }
}

/// Compares a fresh timestamp of the store with the `Date` header of its response.
#[cfg(feature = "diagnose")]
pub(crate) fn diagnose(
    id: &'static str,
    http: &Http,
    stamp: Option<Instant>,
) -> crate::finding::Finding {
    use crate::finding::Finding;
    let Some(stamp) = stamp else {
        return Finding::warning(id, "the store does not report when it wrote a lock", "no write timestamp")
            .means("A dead holder's lock goes only to a client that waits for a full TTL. Earlier versions of Leasehold take a live holder's lock.")
            .remedy("Let the proxy pass the store's response through unchanged.");
    };
    let (ahead, behind) = (http.server_time().since(stamp), stamp.since(http.server_time()));
    let direction = if ahead.is_zero() { "behind" } else { "ahead of" };
    let seconds = ahead.max(behind).as_secs();
    let seen = format!("the Date header is {seconds} s {direction} the store's clock");
    if Duration::from_secs(seconds) <= INEXACT {
        return Finding::ok(id, "the store's clock and its Date header agree", seen);
    }
    Finding::warning(id, "a proxy in front of the store has a wrong clock", seen)
        .means("If it is behind, a dead holder blocks non-blocking acquires that much longer. If it is ahead, earlier versions of Leasehold take a live holder's lock.")
        .remedy("Synchronize the clocks of the proxy and the store.")
}
