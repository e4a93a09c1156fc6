//! The reserved record that names a database's server, and times the pause after a failover.
//!
//! Its text is `EPOCH PAUSE_MS IDENTITY`. The *epoch* is the version with which the identity was
//! written, so older records have lower versions. That write does not know its version, and has 0
//! there. The pause counts from the record's time base.

use super::Stored;
use leasehold_core::{Instant, ResourceName};
use std::time::Duration;

/// After a silent death, a holder needs up to 2 s to notice it, or 3 s to give up an attempt to
/// connect. It must then connect, and restore its holds.
pub(crate) const PAUSE: Duration = Duration::from_secs(5);

/// After a restore, the pause lasts at least this much longer, for the holder's next batch.
pub(crate) const MIN_PAUSE_LEFT: Duration = Duration::from_secs(2);

/// An extension adds this much more, so that not every batch needs one.
const EXTENSION_MARGIN: Duration = Duration::from_millis(500);

const MAX_PAUSE: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerRow {
    pub(crate) epoch: u64,
    /// When the epoch began, by the store's clock.
    pub(crate) began_at: Instant,
    pub(crate) pause: Duration,
    pub(crate) identity: String,
}

impl ServerRow {
    pub(crate) fn name() -> ResourceName {
        ResourceName::reserved("server")
    }

    /// Returns the text that begins an epoch.
    pub(crate) fn first_text(identity: &str, pause: Duration) -> String {
        format!("0 {} {identity}", pause.as_millis())
    }

    /// `None` if the row is missing or damaged.
    pub(crate) fn parse(stored: &Stored) -> Option<ServerRow> {
        let (epoch, rest) = stored.text.split_once(' ')?;
        let (pause_ms, identity) = rest.split_once(' ')?;

        let epoch = epoch.parse().ok()?;
        Some(ServerRow {
            epoch: if epoch == 0 { stored.version } else { epoch },
            began_at: stored.time_base,
            pause: Duration::from_millis(pause_ms.parse().ok()?).min(MAX_PAUSE),
            identity: identity.to_owned(),
        })
    }

    pub(crate) fn is_same_epoch(&self, other: &ServerRow) -> bool {
        self.epoch == other.epoch && self.began_at == other.began_at
    }

    /// How long the pause still lasts at the store's time `now`.
    pub(crate) fn pause_left(&self, now: Instant) -> Duration {
        self.pause.saturating_sub(self.age(now))
    }

    /// Returns the text that leaves `min_left` of the pause at the store's time `now`. `None` if the
    /// pause is over, is long enough, or has reached its limit.
    pub(crate) fn extended_text(&self, now: Instant, min_left: Duration) -> Option<String> {
        let left = self.pause_left(now);
        if left.is_zero() || left >= min_left || self.pause == MAX_PAUSE {
            return None;
        }

        let pause = (self.age(now) + min_left + EXTENSION_MARGIN).min(MAX_PAUSE);
        Some(format!(
            "{} {} {}",
            self.epoch,
            pause.as_millis(),
            self.identity
        ))
    }

    /// A step of the clock counts in either direction, so that none stops all locks for long.
    fn age(&self, now: Instant) -> Duration {
        now.since(self.began_at).max(self.began_at.since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::record::store::TIME_ZERO;

    fn parse(version: u64, text: String) -> ServerRow {
        let stored = Stored {
            version,
            text,
            ..Stored::absent()
        };
        ServerRow::parse(&stored).unwrap()
    }

    fn new_row() -> ServerRow {
        parse(160, ServerRow::first_text("7 1700", PAUSE))
    }

    fn after(seconds: u64) -> Instant {
        TIME_ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn extension_keeps_the_epoch_and_the_identity() {
        let row = new_row();

        let extended = parse(320, row.extended_text(after(4), MIN_PAUSE_LEFT).unwrap());

        assert_eq!((extended.epoch, &*extended.identity), (160, "7 1700"));
        assert!(extended.pause_left(after(4)) >= MIN_PAUSE_LEFT);
    }

    #[test]
    fn only_a_pause_that_ends_soon_is_extended() {
        assert_eq!(new_row().extended_text(after(1), MIN_PAUSE_LEFT), None);
        assert_eq!(new_row().extended_text(after(5), MIN_PAUSE_LEFT), None);
    }

    #[test]
    fn extensions_end_at_the_limit() {
        let mut row = new_row();

        for second in 0..60 {
            if let Some(text) = row.extended_text(after(second), MIN_PAUSE_LEFT) {
                row = parse(320, text);
            }
        }

        assert_eq!(row.pause, MAX_PAUSE);
    }

    #[test]
    fn clock_that_steps_back_does_not_prolong_the_pause() {
        let an_hour_earlier = TIME_ZERO.before(Duration::from_hours(1));

        assert_eq!(new_row().pause_left(an_hour_earlier), Duration::ZERO);
    }
}
