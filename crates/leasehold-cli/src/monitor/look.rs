//! One inspection of a store: all its locks, and the time that the store took.

use leasehold::{ClaimInfo, Client, Error, ErrorKind, Inspection, Notice, Survey, Usage};
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// The name that is inspected to measure the time of an answer. No data is written.
const PROBE: &str = "leasehold:top";

/// The round trips to the store for a list of any length. Its generation takes two more.
const ROUND_TRIPS: u32 = 3;

/// After an inspection, the pause is this many times as long as the inspection.
const REST: u32 = 9;

/// The time between two reports of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A silent store fails an inspection sooner than this.
const SLOW_LISTING_DELAY: Duration = Duration::from_secs(5);

/// How many locks a slow inspection has read, and of how many. Zero if that is unknown.
pub type Progress = (usize, usize);

/// The time of an inspection, on the caller's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotTime {
    /// The request was sent: the store read its data after this time.
    pub requested: Duration,
    /// The answer arrived: the store read its data before this time.
    pub answered: Duration,
}

/// The result of a successful inspection.
#[derive(Debug, Default)]
pub struct Snapshot {
    /// The time of the inspection.
    pub when: SnapshotTime,
    /// How long the store took to answer one small request.
    pub round_trip: Duration,
    /// The locks that it showed.
    pub all: Vec<Inspection>,
    /// The notices that it showed, each with the claim that posted it.
    pub notices: Vec<(Notice, ClaimInfo)>,
    /// Changes when the store may have lost its data.
    pub generation: Option<String>,
    /// The clients' counts of their holds, if the store has them.
    pub usage: Option<Usage>,
}

impl Snapshot {
    /// Returns the pause after this inspection. Inspections take at most a tenth of the store's
    /// time, without the network's part.
    pub fn rest(&self) -> Duration {
        let round_trips = ROUND_TRIPS + if self.generation.is_some() { 2 } else { 0 };
        (self.when.answered - self.when.requested).saturating_sub(self.round_trip * round_trips)
            * REST
    }
}

/// Inspects all locks. `clock` gives the times of the result.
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
