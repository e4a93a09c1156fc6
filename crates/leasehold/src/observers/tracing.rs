//! Reports lock events to the `tracing` crate.

use super::words::{answer, failure, kind, loss};
use crate::error::Error;
use crate::observers::observer::{Observed, Observer, What};
use crate::outcome::{Failure, Released};
use tracing::{debug, error, warn};

/// Emits lock events through the `tracing` crate, on the callback thread.
///
/// The target is `leasehold`. Each event has the fields `resource`, `claim` and `after_ms`, and
/// where they apply `token`, `cause` (one word), `error` and `took_ms`. The level is `error` for a
/// loss, `warn` for events that may lead to a loss and for releases that the store did not confirm,
/// and `debug` for all others. No event contains a URL or a password.
///
/// The client also creates the `info` spans `leasehold.acquire` and `leasehold.hold`, as children
/// of the caller's span. [`Guard::run`](crate::Guard::run) runs its work inside the latter.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tracing;

/// Emits an event with the common fields and any extra ones.
macro_rules! tell {
    ($level:ident, $event:expr, $text:literal $(, $($field:tt)*)?) => {
        $level!(
            target: "leasehold",
            resource = $event.resource.as_str(),
            claim = %$event.claim,
            after_ms = millis($event.after),
            $($($field)*,)?
            $text
        )
    };
}

impl Observer for Tracing {
    fn wants_spans(&self) -> bool {
        true
    }

    fn saw(&self, event: &Observed) {
        match &event.what {
            What::Attempt => tell!(debug, event, "requested"),
            What::Capacity { in_use, wanted } => tell!(
                warn,
                event,
                "clients disagree about the number of permits; the number in use applies",
                in_use = *in_use,
                wanted = *wanted
            ),
            What::Detached => tell!(debug, event, "detached"),
            What::Failed(why) => failed(event, why),
            What::Granted(token) => tell!(debug, event, "granted", token = token.as_u64()),
            What::InDoubt => tell!(warn, event, "in doubt: no renewal has succeeded"),
            What::LetGo(said) => {
                tell!(debug, event, "released after a loss", cause = answer(said))
            }
            What::Lost(why) => tell!(error, event, "lost", cause = loss(*why)),
            What::NearMaxHold => tell!(warn, event, "four fifths of max_hold have elapsed"),
            What::Recovered => tell!(debug, event, "recovered: a renewal succeeded"),
            What::Released(said) => released(event, said),
            What::Renewed => tell!(debug, event, "renewed"),
            What::RenewalFailed(why) => {
                tell!(warn, event, "not renewed, retrying", cause = kind(why.kind()), error = %why);
            }
            What::RequestFailed(why) => {
                tell!(warn, event, "request failed, retrying", cause = kind(why.kind()), error = %why);
            }
            What::ServerFailed(server) => {
                tell!(debug, event, "a server failed", server = &**server)
            }
            What::Unprotected => tell!(
                warn,
                event,
                "unprotected: the store is down, and other processes are not excluded"
            ),
            What::Waiting { by: Some(by) } => tell!(debug, event, "waiting", by = %by),
            What::Waiting { by: None } => tell!(debug, event, "waiting"),
        }
    }
}

fn failed(event: &Observed, why: &Failure) {
    match why {
        Failure::Error(error) => {
            tell!(warn, event, "not granted", cause = failure(why), error = %error)
        }
        Failure::Cancelled | Failure::Held | Failure::GrantTooLate | Failure::TimedOut => {
            tell!(debug, event, "not granted", cause = failure(why))
        }
    }
}

fn released(event: &Observed, said: &Result<Released, Error>) {
    match (said, event.took) {
        (Ok(Released::Released), None) => tell!(debug, event, "handed off to the next task"),
        (Ok(Released::Released), Some(took)) => {
            tell!(debug, event, "released", took_ms = millis(took))
        }
        (Ok(_), _) => {
            tell!(warn, event, "already lost when released", cause = answer(said))
        }
        (Err(error), _) => {
            tell!(warn, event, "not released, retrying", cause = answer(said), error = %error)
        }
    }
}

fn millis(span: std::time::Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
