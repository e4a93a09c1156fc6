//! One poll of a store: a snapshot of all its locks, and how long the store took.
//!
//! `top` and `serve` poll with this. Each poll starts with a *probe*, a small request that measures
//! the round trip and detects an outage. The time of the listing then limits how often they poll.

use futures_util::{StreamExt, stream};
use leasehold::internal::{Cycle, Generation, Notice, StoreSnapshot, Usage};
use leasehold::{ClaimInfo, Client, Error, ErrorKind, Inspection, ResourceName};
use std::collections::HashSet;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The name that is inspected to measure the round trip. No data is written.
const PROBE_NAME: &str = "leasehold:top";

/// How many round trips a listing takes, whatever its length.
const LIST_ROUND_TRIPS: u32 = 3;

/// `Snapshot::generation` is read twice, and takes up to two round trips each time.
const GENERATION_ROUND_TRIPS: u32 = 4;

const MAX_CONCURRENT_INSPECTIONS: usize = 256;

/// The delay after a poll, as a multiple of the time that the store spent on it. With 9, polls take
/// a tenth of the store's time.
const DELAY_FACTOR: u32 = 9;

/// Limits that delay, since a listing may also have been slow because this process was stopped.
const MAX_POLL_DELAY: Duration = Duration::from_mins(1);

/// The time between two probes while no poll is due. A probe and the poll that follows a failed one
/// each time out after 2 s, so an outage is known after 6 s.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A listing on an unresponsive store fails sooner than this, so a later failure may only be due to
/// its length.
const SLOW_LISTING_DELAY: Duration = Duration::from_secs(5);

/// How many locks a slow listing has read, and their total. Both are zero if unknown.
pub type Progress = (usize, usize);

/// The time of a poll, on the caller's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PollTime {
    /// The request was sent: the store read its data after this time.
    pub requested: Duration,
    /// The reply arrived: the store read its data before this time.
    pub received: Duration,
}

/// The result of a successful poll.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// The time of the poll.
    pub time: PollTime,
    /// The latency of one small request.
    pub round_trip: Duration,
    /// The locks in use.
    pub locks: Vec<Inspection>,
    /// The names of those among them that the listing lacked.
    pub unlisted: Vec<ResourceName>,
    /// The notices, each with the claim that published it.
    pub notices: Vec<(Notice, ClaimInfo)>,
    /// The deadlocks that clients have posted.
    pub cycles: Vec<Cycle>,
    /// Shows, beside an earlier one, whether the store has lost data.
    pub generation: Generation,
    /// The clients' counts of their holds, if the store has them.
    pub usage: Option<Usage>,
}

impl Snapshot {
    /// Returns the delay that limits polls to a tenth of the store's time, excluding the network.
    pub fn min_poll_delay(&self) -> Duration {
        let has_generation = !self.generation.servers.is_empty();
        let round_trips = LIST_ROUND_TRIPS + GENERATION_ROUND_TRIPS * u32::from(has_generation);
        let elapsed = self.time.received - self.time.requested;
        let store_time = elapsed.saturating_sub(self.round_trip * round_trips);

        (store_time * DELAY_FACTOR).min(MAX_POLL_DELAY)
    }
}

/// Waits until the next poll is due: after `delay`, or as soon as the store fails a small request.
pub async fn wait_for_next_poll(client: Option<&Client>, delay: Duration) {
    let Some(client) = client else {
        return sleep(delay).await;
    };

    let probe_until_failure = async {
        loop {
            sleep(PROBE_INTERVAL).await;
            if client.inspect(PROBE_NAME).await.is_err() {
                return;
            }
        }
    };

    let _ = timeout(delay, probe_until_failure).await;
}

/// Takes a snapshot of all locks, with times from `clock`. It inspects those of `expected` that the
/// listing lacks.
///
/// # Errors
/// Errors of [`Client::snapshot`].
pub async fn poll_store(
    client: &Client,
    expected: &[ResourceName],
    clock: impl Fn() -> Duration,
    on_progress: impl Fn(Progress),
) -> Result<Snapshot, Error> {
    loop {
        let start = clock();
        client.inspect(PROBE_NAME).await?;

        let requested = clock();
        let mut listing = pin!(client.snapshot());
        let result = loop {
            match timeout(PROGRESS_INTERVAL, &mut listing).await {
                Ok(result) => break result,
                Err(_) => on_progress(client.list_progress()),
            }
        };

        // A long listing may time out on a healthy store, which is no outage. So start again: if
        // the store is really down, the probe at the top of the loop returns the error.
        let is_slow = clock() - requested > SLOW_LISTING_DELAY;
        let StoreSnapshot {
            mut locks,
            notices,
            cycles,
            generation,
            usage,
            ..
        } = match result {
            Err(error) if is_slow && error.kind() == ErrorKind::Unavailable => continue,
            result => result?,
        };

        let Some(found) = inspect_unlisted(client, expected, &locks, &generation).await? else {
            continue;
        };
        let unlisted = found.iter().map(|lock| lock.resource.clone()).collect();
        locks.extend(found);

        return Ok(Snapshot {
            time: PollTime {
                requested,
                received: clock(),
            },
            round_trip: requested - start,
            locks,
            unlisted,
            notices,
            cycles,
            generation,
            usage,
        });
    }
}

/// Returns those of `expected` that are in use but not `listed`. `None` if the store may have lost
/// data since the listing, whose `generation` this is.
async fn inspect_unlisted(
    client: &Client,
    expected: &[ResourceName],
    listed: &[Inspection],
    generation: &Generation,
) -> Result<Option<Vec<Inspection>>, Error> {
    if expected.is_empty() {
        return Ok(Some(Vec::new()));
    }

    let listed: HashSet<_> = listed.iter().map(|lock| &lock.resource).collect();
    let missing = expected.iter().filter(|name| !listed.contains(name));
    let inspections: Vec<_> = missing.map(|name| client.inspect(name.as_str())).collect();
    let results: Vec<_> = stream::iter(inspections)
        .buffer_unordered(MAX_CONCURRENT_INSPECTIONS)
        .collect()
        .await;

    // One node of a Cluster may be down, which is no outage. If the store is, the next read fails.
    let is_in_use = |lock: &Inspection| !lock.holders.is_empty() || !lock.waiters.is_empty();
    let found = results.into_iter().flatten().filter(is_in_use).collect();
    let latest = client.generation().await?;
    Ok((!latest.may_have_lost_since(generation)).then_some(found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poll_delay_grows_with_listing_time_not_latency() {
        let delay = |elapsed, round_trip| {
            let [received, round_trip] = [elapsed, round_trip].map(Duration::from_millis);
            let time = PollTime {
                requested: Duration::ZERO,
                received,
            };
            Snapshot {
                time,
                round_trip,
                ..Snapshot::default()
            }
            .min_poll_delay()
        };

        assert_eq!(delay(203, 1), Duration::from_millis(1800));
        assert_eq!(delay(600, 200), Duration::ZERO);
        assert_eq!(delay(500, 200), Duration::ZERO);
        assert_eq!(delay(3_600_000, 1), MAX_POLL_DELAY);
    }
}
