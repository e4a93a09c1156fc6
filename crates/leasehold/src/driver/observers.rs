//! Delivers events to a client's observers, either inline or on the callback thread.
//!
//! An observer is user code, so it normally runs on the callback thread, where it cannot delay a
//! lock. An *inline* observer has promised never to block, and runs where the event happens.

use super::callbacks::run_later;
use crate::observers::observer::{EventKind, LockEvent, Observer};
use crate::runtime::Unpoisoned;
use leasehold_core::{Instant, ResourceName};
use rustc_hash::FxHashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Limits reports of a permit count mismatch per resource. Otherwise every claim would cause one.
const CAPACITY_REPORT_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct Observers {
    inline: Vec<Arc<dyn Observer>>,
    queued: Arc<[Arc<dyn Observer>]>,
    #[cfg(feature = "tracing")]
    pub(super) want_spans: bool,
    last_capacity_reports: Mutex<FxHashMap<ResourceName, Instant>>,
}

impl Observers {
    pub(crate) fn new(observers: Vec<Arc<dyn Observer>>) -> Observers {
        let (inline, queued): (Vec<_>, Vec<_>) = observers
            .into_iter()
            .partition(|observer| observer.is_inline());
        Observers {
            #[cfg(feature = "tracing")]
            want_spans: inline
                .iter()
                .chain(&queued)
                .any(|observer| observer.wants_spans()),
            inline,
            queued: queued.into(),
            last_capacity_reports: Mutex::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.inline.is_empty() && self.queued.is_empty()
    }

    /// Reports a [`EventKind::Capacity`], unless one was reported for this resource recently.
    pub(super) fn report_capacity(&self, event: LockEvent, now: Instant) {
        let mut last = self.last_capacity_reports.locked();
        last.retain(|_, at| now.since(*at) < CAPACITY_REPORT_INTERVAL);
        let is_due = !last.contains_key(&event.resource);
        if is_due {
            last.insert(event.resource.clone(), now);
        }
        drop(last);

        if is_due {
            self.report(event);
        }
    }

    pub(super) fn report(&self, event: LockEvent) {
        self.inline
            .iter()
            .for_each(|observer| call_observer(&**observer, &event));

        if !self.queued.is_empty() {
            let queued = Arc::clone(&self.queued);
            run_later(Box::new(move || {
                queued
                    .iter()
                    .for_each(|observer| call_observer(&**observer, &event))
            }));
        }
    }
}

/// Catches a panic, which the panic hook reports, so that locks and other observers are unaffected.
fn call_observer(observer: &dyn Observer, event: &LockEvent) {
    let _ = catch_unwind(AssertUnwindSafe(|| observer.on_event(event)));
}

/// What observers know about a hold. Prevents reporting its end twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReportState {
    Holding,
    /// Lost, but not yet released by its task.
    Lost,
    Finished,
}

impl ReportState {
    /// Returns the event to report, or `None` if it would report the end of the hold again.
    pub(super) fn advance(&mut self, kind: EventKind) -> Option<EventKind> {
        let (next, kind) = match (*self, kind) {
            (ReportState::Holding, EventKind::Lost(reason)) => {
                (ReportState::Lost, EventKind::Lost(reason))
            }
            (ReportState::Holding, kind @ (EventKind::Detached | EventKind::Released(_))) => {
                (ReportState::Finished, kind)
            }
            // The loss has already ended the hold for observers, so the release that follows it is
            // reported as another kind of event.
            (ReportState::Lost, EventKind::Released(result)) => {
                (ReportState::Finished, EventKind::LetGo(result))
            }
            (_, EventKind::Lost(_) | EventKind::Detached | EventKind::Released(_)) => return None,
            (state, kind) => (state, kind),
        };

        *self = next;
        Some(kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::{LossReason, Released};

    fn reported(kinds: impl IntoIterator<Item = EventKind>) -> Vec<String> {
        let mut state = ReportState::Holding;
        kinds
            .into_iter()
            .filter_map(|kind| state.advance(kind))
            .map(|kind| format!("{kind:?}"))
            .collect()
    }

    #[test]
    fn end_of_hold_is_reported_once() {
        let released = || EventKind::Released(Ok(Released::Released));
        let lost = || EventKind::Lost(LossReason::Expired);
        assert_eq!(
            reported([lost(), released(), released()]),
            ["Lost(Expired)", "LetGo(Ok(Released))"]
        );
        assert_eq!(reported([released(), lost()]), ["Released(Ok(Released))"]);
        assert_eq!(reported([EventKind::Detached, released()]), ["Detached"]);
    }
}
