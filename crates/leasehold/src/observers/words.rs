//! One fixed word for each outcome, for searchable labels and fields.

use crate::error::{Error, ErrorKind};
use crate::outcome::{Failure, LostWhy, Released};

/// Why an attempt failed, in one word.
pub(super) fn failure(why: &Failure) -> &'static str {
    match why {
        Failure::Cancelled => "cancelled",
        Failure::Error(error) => kind(error.kind()),
        Failure::Held => "held",
        Failure::GrantTooLate => "spent",
        Failure::TimedOut => "timeout",
    }
}

/// The kind of an error, in one word.
pub(crate) fn kind(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Config => "config",
        ErrorKind::Lost => "lost",
        ErrorKind::Permission => "permission",
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Unsupported => "unsupported",
    }
}

/// Why a lease ended without a release, in one word.
pub(crate) fn loss(why: LostWhy) -> &'static str {
    match why {
        LostWhy::Ended => "ended",
        LostWhy::Expired => "expired",
        LostWhy::Revoked => "revoked",
        LostWhy::Store => "store",
        _ => "other",
    }
}

/// The store's reply to a release, in one word.
pub(super) fn answer(answer: &Result<Released, Error>) -> &'static str {
    match answer {
        Ok(Released::Expired) => "expired",
        Ok(Released::Gone) => "gone",
        // A guard returns the number of clones left; the store never does.
        Ok(Released::Released | Released::StillHeld(_)) => "released",
        Ok(Released::Taken { .. }) => "taken",
        Err(_) => "unknown",
    }
}
