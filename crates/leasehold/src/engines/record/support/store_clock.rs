//! The clock of a store that is reached over HTTP.
//!
//! A client that sees a lease for the first time needs the store's time to tell whether it has
//! expired. The `Date` header may come from a proxy with a different clock, so it never expires a
//! lease. It only suggests that a lease may have expired. The client then takes a *reading*: it has
//! the store timestamp a write. The lease's expiry was computed from such a timestamp too, so both
//! times come from the same clock. Waiting for a live holder costs no such writes.

use super::leases::StoreTimes;
use crate::error::{Error, ErrorKind};
use crate::net::http::Http;
use crate::runtime::Unpoisoned;
use leasehold_core::Instant;
use std::sync::Mutex;
use std::time::Duration;

/// A store truncates timestamps to seconds, and its servers' clocks may differ by one more second.
const MAX_STAMP_ERROR: Duration = Duration::from_secs(2);

/// How long a reading is used. The clock is read at most once in this period.
const MAX_READING_AGE: Duration = Duration::from_secs(5);

/// How long a proxy's clock offset is remembered.
const MAX_OFFSET_AGE: Duration = Duration::from_mins(10);

/// One client's view of the store's clock.
#[derive(Debug, Default)]
pub(crate) struct StoreClock {
    /// When the last attempt started. Locked during an attempt.
    last_attempt: tokio::sync::Mutex<Option<Instant>>,
    last_reading: Mutex<Option<Reading>>,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    /// The store's timestamp of the write.
    stamp: Instant,
    /// When it arrived, by the client's clock.
    seen_at: Instant,
    /// How far `Date` was ahead of `stamp`.
    date_ahead: Duration,
}

impl StoreClock {
    /// For a record that the store has timestamped with `written`, returns an upper bound on the
    /// time of that write, a lower bound on the store's current time, and an estimate of that time.
    /// Only the bounds may expire a lease.
    pub(crate) fn times(&self, http: &Http, written: Option<Instant>) -> StoreTimes {
        let client_now = http.runtime().now();
        let date = http.server_time();
        let last = *self.last_reading.locked();
        let recent = |max_age| last.filter(|reading| client_now.since(reading.seen_at) < max_age);

        // The last reading plus the time since then is a lower bound. Only 99 % of that time
        // counts, in case this client's clock runs fast. In case the store's clock was set back
        // after the reading, the bound is capped at `Date`, plus the second that the header
        // truncates.
        let by_reading = recent(MAX_READING_AGE)
            .map(|reading| reading.stamp + client_now.since(reading.seen_at).mul_f64(0.99));
        let by_reading = by_reading.map(|by_reading| by_reading.min(date + Duration::from_secs(1)));

        // The record's own timestamp is a lower bound too, since that write is in the past.
        let min_store_now = by_reading.max(written).unwrap_or(Instant::from_nanos(0));

        let date_ahead =
            recent(MAX_OFFSET_AGE).map_or(Duration::ZERO, |reading| reading.date_ahead);
        let likely_now = date.before(date_ahead).max(min_store_now);

        StoreTimes {
            written: written.map(|written| written + MAX_STAMP_ERROR),
            now: min_store_now,
            likely_now,
        }
    }

    /// Reads the clock with `probe`, unless there was a recent attempt; waits for one in progress.
    /// After an error, leases are measured with this client's clock alone.
    pub(crate) async fn refresh(
        &self,
        http: &Http,
        probe: impl Future<Output = Result<Option<Instant>, Error>>,
    ) {
        let mut last_attempt = self.last_attempt.lock().await;
        let now = http.runtime().now();
        if last_attempt.is_some_and(|started| now.since(started) < MAX_READING_AGE) {
            return;
        }

        let outcome = http
            .runtime()
            .timeout_at(now + MAX_READING_AGE, probe)
            .await;
        // Set only now, so that a cancelled attempt does not keep other callers from reading.
        *last_attempt = Some(now);

        let stamp = match outcome {
            Some(Ok(Some(stamp))) => stamp,
            // A read-only user must not fill the store's log with rejected writes, so the next
            // attempt is postponed by a minute.
            Some(Err(error)) if error.kind() == ErrorKind::Permission => {
                *last_attempt = Some(now + Duration::from_mins(1));
                return;
            }
            _ => return,
        };

        // A smaller difference may be the error of the timestamp, not the offset of a proxy.
        let date_ahead =
            Some(http.server_time().since(stamp)).filter(|ahead| *ahead > MAX_STAMP_ERROR);
        let seen_at = http.runtime().now();
        let date_ahead = date_ahead.unwrap_or_default();
        *self.last_reading.locked() = Some(Reading {
            stamp,
            seen_at,
            date_ahead,
        });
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
        return Finding::warning(
            id,
            "the store does not report when it wrote a lock",
            "no write timestamp",
        )
        .means("A dead holder's lock goes only to a client that waits for a full TTL.")
        .remedy("Let the proxy pass the store's response through unchanged.");
    };

    let ahead = http.server_time().since(stamp);
    let behind = stamp.since(http.server_time());
    let direction = if ahead.is_zero() {
        "behind"
    } else {
        "ahead of"
    };
    let seconds = ahead.max(behind).as_secs();
    let observed = format!("the Date header is {seconds} s {direction} the store's clock");

    if Duration::from_secs(seconds) <= MAX_STAMP_ERROR {
        return Finding::ok(id, "the store's clock and its Date header agree", observed);
    }

    Finding::warning(
        id,
        "a proxy in front of the store has a wrong clock",
        observed,
    )
    .means("If it is behind, a dead holder blocks non-blocking acquires that much longer.")
    .remedy("Synchronize the clocks of the proxy and the store.")
}
