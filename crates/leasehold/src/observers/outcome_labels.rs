//! Stable one-word names of outcomes, for metric labels and log fields.

use crate::error::{Error, ErrorKind};
use crate::outcome::{Failure, LossReason, Released};

pub(super) fn failure_label(cause: &Failure) -> &'static str {
    match cause {
        Failure::Cancelled => "cancelled",
        Failure::Error(error) => error_label(error.kind()),
        Failure::Held => "held",
        Failure::GrantTooLate => "spent",
        Failure::TimedOut => "timeout",
    }
}

pub(crate) fn error_label(category: ErrorKind) -> &'static str {
    match category {
        ErrorKind::Config => "config",
        ErrorKind::Lost => "lost",
        ErrorKind::Permission => "permission",
        ErrorKind::Unavailable => "unavailable",
        ErrorKind::Unsupported => "unsupported",
        ErrorKind::Busy => "busy",
        ErrorKind::Deadlock => "deadlock",
    }
}

pub(crate) fn loss_label(reason: LossReason) -> &'static str {
    match reason {
        LossReason::Ended => "ended",
        LossReason::Expired => "expired",
        LossReason::Revoked => "revoked",
        LossReason::Store => "store",
        _ => "other",
    }
}

pub(super) fn release_label(result: &Result<Released, Error>) -> &'static str {
    match result {
        Ok(Released::Expired) => "expired",
        Ok(Released::Gone) => "gone",
        // Only a guard returns `StillHeld`, never the store.
        Ok(Released::Released | Released::StillHeld(_)) => "released",
        Ok(Released::Taken { .. }) => "taken",
        Err(_) => "unknown",
    }
}
