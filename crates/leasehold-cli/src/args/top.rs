//! The options of `leasehold top`.

use super::{StoreArgs, parse_duration};
use clap::Args;
use std::time::Duration;

const INTERVAL_LIMITS: [Duration; 2] = [Duration::from_millis(100), Duration::from_hours(1)];

/// `leasehold top`
#[derive(Clone, Debug, Args)]
#[command(after_help = after_help())]
pub struct Top {
    #[command(flatten)]
    pub store: StoreArgs,
    /// Time between two refreshes, 100ms to 1h; longer if a refresh takes the store more than a
    /// tenth of it
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_interval)]
    pub every: Duration,
}

/// The meaning of the columns, for `--help` and for the help on the screen.
pub const COLUMNS_HELP: &str = "\
HELD       how long the holder has held the lock
LEFT       the rest of its lease or cooldown; most holders renew at a third of the TTL
WAIT       the number of waiters; with ≥, more may wait than the queue shows
PERMITS    how many permits are taken, as 2/5; only if one of the locks has several
HAND-OFF/S holds per second, over the last 10 s or three refreshes. On Redis, clients report them. Otherwise a refresh \
sees one at most, and ≥ marks the lower bound.
LOST       holds that were lost (the lease expired, the holder crashed, or the store lost its data) or revoked. \
A release just before the lease expires may count too.";

fn after_help() -> String {
    format!(
        "Nothing here changes a lock, and nothing is left in the store. A refresh costs the store as much as `leasehold list`, and \
         refreshes take at most a tenth of its time: with very many locks they become rarer, down to one a minute. \
         An outage shows within 10 s, and the last rows stay, marked as old. The last line names the keys, and ? explains them. NO_COLOR is respected. It needs a terminal: \
         programs use `leasehold list --json`.\n\n\
         Columns, as far as the width allows:\n{COLUMNS_HELP}"
    )
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text)?;
    if interval < INTERVAL_LIMITS[0] || interval > INTERVAL_LIMITS[1] {
        return Err("from 100ms to 1h".into());
    }
    Ok(interval)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refresh_interval_needs_unit_and_is_bounded() {
        assert_eq!(parse_interval("1s"), Ok(Duration::from_secs(1)));
        assert_eq!(parse_interval("100ms"), Ok(INTERVAL_LIMITS[0]));
        for text in ["0s", "99ms", "61m", "1", "-1s", "soon"] {
            assert!(parse_interval(text).is_err(), "{text}");
        }
    }
}
