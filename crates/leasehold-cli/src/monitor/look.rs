//! One inspection of a store: all its locks, and the time that the store took.

use super::SnapshotTime;
use leasehold::{Client, Error, Inspection};
use std::time::{Duration, Instant};

/// The name that is inspected to measure the time of an answer. No data is written.
const PROBE: &str = "leasehold:top";

/// The round trips to the store for a list of any length.
const ROUND_TRIPS: u32 = 3;

/// After an inspection, the pause is this many times as long as the inspection.
const REST: u32 = 9;

/// The result of a successful inspection.
#[derive(Debug)]
pub struct Snapshot {
    /// The time of the inspection.
    pub when: SnapshotTime,
    /// How long the store took to answer one small request.
    pub round_trip: Duration,
    /// The locks that it showed.
    pub all: Vec<Inspection>,
}

impl Snapshot {
    /// Returns the pause after this inspection. Inspections take at most a tenth of the store's
    /// time, without the network's part.
    pub fn rest(&self) -> Duration {
        (self.when.answered - self.when.requested).saturating_sub(self.round_trip * ROUND_TRIPS)
            * REST
    }
}

/// Inspects all locks. `clock` gives the times of the result.
///
/// # Errors
/// Errors of [`Client::list`].
pub async fn look(client: &Client, clock: impl Fn() -> Duration) -> Result<Snapshot, Error> {
    let begun = Instant::now();
    client.inspect(PROBE).await?;
    let round_trip = begun.elapsed();
    let requested = clock();
    let all = client.list().await?;
    Ok(Snapshot { when: SnapshotTime { requested, answered: clock() }, round_trip, all })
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
            Snapshot { when, round_trip, all: Vec::new() }.rest()
        };
        assert_eq!(rest(203, 1), Duration::from_millis(1800));
        assert_eq!(rest(600, 200), Duration::ZERO);
        assert_eq!(rest(500, 200), Duration::ZERO);
    }
}
