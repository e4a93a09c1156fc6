//! One poll of a store: a snapshot of all its locks, and how long the store took.

use leasehold::{ClaimInfo, Client, Error, ErrorKind, Inspection, Notice, Survey, Usage};
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// The name that is inspected to measure the round trip. No data is written.
const PROBE: &str = "leasehold:top";

/// The round trips for a listing of any length. Reading the generation takes two more.
const ROUND_TRIPS: u32 = 3;

/// The delay after a poll, as a multiple of the time that the store spent on it.
const REST: u32 = 9;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A poll of an unresponsive store fails sooner than this.
const SLOW_LISTING_DELAY: Duration = Duration::from_secs(5);

/// How many locks a slow listing has read, and their total. Both are zero if unknown.
pub type Progress = (usize, usize);

/// The time of a poll, on the caller's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotTime {
    /// The request was sent: the store read its data after this time.
    pub requested: Duration,
    /// The reply arrived: the store read its data before this time.
    pub answered: Duration,
}

/// The result of a successful poll.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// The time of the poll.
    pub when: SnapshotTime,
    /// The latency of one small request.
    pub round_trip: Duration,
    /// The locks in use.
    pub all: Vec<Inspection>,
    /// The notices, each with the claim that published it.
    pub notices: Vec<(Notice, ClaimInfo)>,
    /// Changes when the store may have lost its data.
    pub generation: Option<String>,
    /// The clients' counts of their holds, if the store has them.
    pub usage: Option<Usage>,
}

impl Snapshot {
    /// Returns the delay that limits polls to a tenth of the store's time, excluding the network.
    pub fn rest(&self) -> Duration {
        let round_trips = ROUND_TRIPS + if self.generation.is_some() { 2 } else { 0 };
        (self.when.answered - self.when.requested).saturating_sub(self.round_trip * round_trips)
            * REST
    }
}

/// Takes a snapshot of all locks, with times from `clock`.
///
/// # Errors
/// Errors of [`Client::survey`].
pub async fn look(
    client: &Client,
    clock: impl Fn() -> Duration,
    progress: impl Fn(Progress),
) -> Result<Snapshot, Error> {
    loop {
        let begun = clock();
        client.inspect(PROBE).await?;
        let (requested, mut survey) = (clock(), pin!(client.survey()));
        let result = loop {
            match timeout(PROGRESS_INTERVAL, &mut survey).await {
                Ok(result) => break result,
                Err(_) => progress(client.list_progress()),
            }
        };
        let when = SnapshotTime { requested, answered: clock() };
        // A long listing may time out on a healthy store, so the next probe decides.
        let is_slow = when.answered - requested > SLOW_LISTING_DELAY;
        if !result.as_ref().is_err_and(|error| is_slow && error.kind() == ErrorKind::Unavailable) {
            let Survey { locks: all, notices, generation, usage, .. } = result?;
            let round_trip = requested - begun;
            return Ok(Snapshot { when, round_trip, all, notices, generation, usage });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_asked_for_less_often_and_a_long_way_is_no_reason() {
        let rest = |took, round_trip| {
            let [answered, round_trip] = [took, round_trip].map(Duration::from_millis);
            let when = SnapshotTime { requested: Duration::ZERO, answered };
            Snapshot { when, round_trip, ..Snapshot::default() }.rest()
        };
        assert_eq!(rest(203, 1), Duration::from_millis(1800));
        assert_eq!(rest(600, 200), Duration::ZERO);
        assert_eq!(rest(500, 200), Duration::ZERO);
    }
}
