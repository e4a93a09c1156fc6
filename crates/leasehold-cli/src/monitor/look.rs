//! One inspection of a store: all its locks, and the time that the store took.

use leasehold::{ClaimInfo, Client, Error, Inspection, Notice, Survey};
use std::time::{Duration, Instant};

/// The name that is inspected to measure the time of an answer. No data is written.
const PROBE: &str = "leasehold:top";

/// The round trips to the store for a list of any length. Its generation takes two more.
const ROUND_TRIPS: u32 = 3;

/// After an inspection, the pause is this many times as long as the inspection.
const REST: u32 = 9;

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
pub async fn look(client: &Client, clock: impl Fn() -> Duration) -> Result<Snapshot, Error> {
    let begun = Instant::now();
    client.inspect(PROBE).await?;
    let round_trip = begun.elapsed();
    let requested = clock();
    let Survey { locks: all, notices, generation, .. } = client.survey().await?;
    let when = SnapshotTime { requested, answered: clock() };
    Ok(Snapshot { when, round_trip, all, notices, generation })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_asked_for_less_often_and_a_long_way_is_no_reason() {
        let rest = |took, round_trip| {
            let when = SnapshotTime {
                requested: Duration::from_secs(1),
                answered: Duration::from_secs(1) + Duration::from_millis(took),
            };
            let round_trip = Duration::from_millis(round_trip);
            Snapshot { when, round_trip, ..Snapshot::default() }.rest()
        };
        assert_eq!(rest(203, 1), Duration::from_millis(1800));
        assert_eq!(rest(600, 200), Duration::ZERO);
        assert_eq!(rest(500, 200), Duration::ZERO);
    }
}
