//! Reports lock events to the `tracing` crate.
//!
//! Unlike `Metrics`, this observer does not run inline, because a subscriber may do anything.

use super::outcome_labels::{error_label, failure_label, loss_label, release_label};
use crate::error::Error;
use crate::observers::observer::{EventKind, LockEvent, Observer};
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
macro_rules! log_event {
    ($level:ident, $event:expr, $text:literal $(, $($field:tt)*)?) => {
        $level!(
            target: "leasehold",
            resource = $event.resource.as_str(),
            claim = %$event.claim,
            after_ms = millis($event.elapsed()),
            $($($field)*,)?
            $text
        )
    };
}

impl Observer for Tracing {
    fn wants_spans(&self) -> bool {
        true
    }

    fn on_event(&self, event: &LockEvent) {
        match event.kind() {
            EventKind::Attempt => log_event!(debug, event, "requested"),
            EventKind::Capacity { in_use, wanted } => log_event!(
                warn,
                event,
                "clients disagree about the number of permits; the number in use applies",
                in_use = *in_use,
                wanted = *wanted
            ),
            EventKind::Detached => log_event!(debug, event, "detached"),
            EventKind::Failed(cause) => log_failure(event, cause),
            EventKind::Granted(token) => {
                log_event!(debug, event, "granted", token = token.as_u64())
            }
            EventKind::InDoubt => log_event!(warn, event, "in doubt: no renewal has succeeded"),
            EventKind::LetGo(result) => {
                log_event!(
                    debug,
                    event,
                    "released after a loss",
                    cause = release_label(result)
                )
            }
            EventKind::Lost(reason) => {
                log_event!(error, event, "lost", cause = loss_label(*reason))
            }
            EventKind::NearMaxHold => {
                log_event!(warn, event, "four fifths of max_hold have elapsed")
            }
            EventKind::Recovered => log_event!(debug, event, "recovered: a renewal succeeded"),
            EventKind::Released(result) => log_release(event, result),
            EventKind::Renewed => log_event!(debug, event, "renewed"),
            EventKind::RenewalFailed(error) => {
                log_event!(warn, event, "not renewed, retrying", cause = error_label(error.kind()), error = %error);
            }
            EventKind::RequestFailed(error) => {
                log_event!(warn, event, "request failed, retrying", cause = error_label(error.kind()), error = %error);
            }
            EventKind::ServerFailed(server) => {
                log_event!(debug, event, "a server failed", server = &**server)
            }
            EventKind::OutsideQueue => log_event!(debug, event, "waiting outside the queue"),
            EventKind::PoolWaitEnded => log_event!(debug, event, "no longer waiting for a member"),
            EventKind::PoolWaitStarted => log_event!(debug, event, "waiting for a member"),
            EventKind::SlotWaitEnded => log_event!(debug, event, "no longer waiting for a slot"),
            EventKind::SlotWaitStarted => log_event!(debug, event, "waiting for a slot"),
            EventKind::Unprotected => log_event!(
                warn,
                event,
                "unprotected: the store is down, and other processes are not excluded"
            ),
            EventKind::Waiting { by: Some(by) } => log_event!(debug, event, "waiting", by = %by),
            EventKind::Waiting { by: None } => log_event!(debug, event, "waiting"),
        }
    }
}

fn log_failure(event: &LockEvent, cause: &Failure) {
    match cause {
        Failure::Error(error) => {
            log_event!(warn, event, "not granted", cause = failure_label(cause), error = %error)
        }
        Failure::Cancelled | Failure::Held | Failure::GrantTooLate | Failure::TimedOut => {
            log_event!(debug, event, "not granted", cause = failure_label(cause))
        }
    }
}

fn log_release(event: &LockEvent, result: &Result<Released, Error>) {
    match (result, event.release_latency()) {
        // Only a hand-off within the client has no latency, since it sends no request.
        (Ok(Released::Released), None) => log_event!(debug, event, "handed off to the next task"),
        (Ok(Released::Released), Some(latency)) => {
            log_event!(debug, event, "released", took_ms = millis(latency))
        }
        (Ok(_), _) => {
            log_event!(
                warn,
                event,
                "already lost when released",
                cause = release_label(result)
            )
        }
        (Err(error), _) => {
            log_event!(warn, event, "not released, retrying", cause = release_label(result), error = %error)
        }
    }
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
