//! Stamps: lines in a record that tie a lease's expiry to the store's own clock.
//!
//! The times in a record count from its last write. A client that sees a lease for the first time
//! must round its age down, so each rewrite by a short-lived client would extend other clients'
//! leases. A stamp is computed once, and then copied unchanged from write to write.
//!
//! ```text
//! e CLAIM TOKEN NUMBER END            ends by END on the store's clock, in microseconds
//! t CLAIM TOKEN NUMBER TIMER EARLY    ends EARLY microseconds before the etcd lease TIMER expires
//! ```
//!
//! `CLAIM TOKEN NUMBER` is the [`LeaseId`], which changes with each renewal; a waiter's token is
//! `-`. A missing line only delays an expiry.

use leasehold_core::table::LeaseId;
use leasehold_core::{Instant, Token};
use std::fmt::Write;
use std::time::Duration;

/// An upper bound on a lease's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stamp {
    /// This time on the store's clock.
    At(Instant),
    /// This long before an etcd lease expires.
    Timer { id: i64, early: Duration },
}

/// Parses the stamps in the text of a record, and skips malformed lines.
pub(crate) fn read(text: &str) -> impl Iterator<Item = (LeaseId, Stamp)> {
    text.lines()
        .filter(|line| line.starts_with(['e', 't']))
        .filter_map(read_line)
}

fn read_line(line: &str) -> Option<(LeaseId, Stamp)> {
    let mut fields = line.split(' ');
    let kind = fields.next()?;
    let claim = fields.next()?.parse().ok()?;
    let token = match fields.next()? {
        "-" => None,
        token => Some(Token::new(0, token.parse().ok()?)?),
    };
    let lease = LeaseId {
        claim,
        token,
        number: fields.next()?.parse().ok()?,
    };

    let stamp = match kind {
        "e" => Stamp::At(Instant::from_nanos(
            fields.next()?.parse::<u64>().ok()?.checked_mul(1000)?,
        )),
        "t" => Stamp::Timer {
            id: fields.next()?.parse().ok()?,
            early: Duration::from_micros(fields.next()?.parse().ok()?),
        },
        _ => return None,
    };

    Some((lease, stamp))
}

/// Appends the line of a stamp. Rounding never makes the expiry earlier.
pub(crate) fn write(text: &mut String, lease: LeaseId, stamp: Stamp) {
    let LeaseId {
        claim,
        token,
        number,
    } = lease;
    let token = token.map_or("-".to_owned(), |token| token.counter().to_string());

    // Writing to a string cannot fail.
    let _ = match stamp {
        Stamp::At(end) => {
            writeln!(
                text,
                "e {claim} {token} {number} {}",
                end.as_nanos().div_ceil(1000)
            )
        }
        Stamp::Timer { id, early } => {
            writeln!(
                text,
                "t {claim} {token} {number} {id} {}",
                early.as_micros()
            )
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::ClaimId;
    use leasehold_core::table::Record;

    #[test]
    fn stamps_round_trip_and_record_ignores_them() {
        let holder = LeaseId {
            claim: ClaimId::new(1, 2),
            token: Token::new(0, 7),
            number: 3,
        };
        let stamps = [
            (
                LeaseId {
                    token: None,
                    ..holder
                },
                Stamp::At(Instant::from_nanos(5000)),
            ),
            (
                holder,
                Stamp::Timer {
                    id: -9,
                    early: Duration::from_micros(4),
                },
            ),
        ];
        let mut text = "1 1\ne damaged\n".to_owned();

        stamps
            .iter()
            .for_each(|(lease, stamp)| write(&mut text, *lease, *stamp));

        assert_eq!(Vec::from_iter(read(&text)), stamps);
        assert!(
            Record::read(&text, Instant::from_nanos(0), 1)
                .unwrap()
                .is_idle()
        );
    }
}
