//! Delivers events to a client's observers, either inline or on the callback thread.

use super::callbacks::run_later;
use crate::observers::observer::{Observed, Observer, What};
use crate::world::Unpoisoned;
use leasehold_core::{Instant, ResourceName};
use rustc_hash::FxHashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Limits reports of a permit count mismatch per resource. Otherwise every claim would cause one.
const CAPACITY_PAUSE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Observers {
    at_once: Vec<Arc<dyn Observer>>,
    later: Arc<[Arc<dyn Observer>]>,
    #[cfg(feature = "tracing")]
    pub(super) want_spans: bool,
    capacities: Mutex<FxHashMap<ResourceName, Instant>>,
}

impl Observers {
    pub(crate) fn new(observers: Vec<Arc<dyn Observer>>) -> Observers {
        let (at_once, later): (Vec<_>, Vec<_>) =
            observers.into_iter().partition(|observer| observer.is_prompt());
        Observers {
            #[cfg(feature = "tracing")]
            want_spans: at_once.iter().chain(&later).any(|observer| observer.wants_spans()),
            at_once,
            later: later.into(),
            capacities: Mutex::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.at_once.is_empty() && self.later.is_empty()
    }

    /// Reports a [`What::Capacity`], unless one was reported for this resource recently.
    pub(super) fn show_capacity(&self, seen: Observed, now: Instant) {
        let mut last = self.capacities.locked();
        last.retain(|_, at| now.since(*at) < CAPACITY_PAUSE);
        let is_news = !last.contains_key(&seen.resource);
        if is_news {
            last.insert(seen.resource.clone(), now);
        }
        drop(last);
        if is_news {
            self.show(seen);
        }
    }

    pub(super) fn show(&self, seen: Observed) {
        self.at_once.iter().for_each(|observer| show_to(&**observer, &seen));
        if !self.later.is_empty() {
            let later = Arc::clone(&self.later);
            run_later(Box::new(move || {
                later.iter().for_each(|observer| show_to(&**observer, &seen))
            }));
        }
    }
}

/// Catches a panic, which the panic hook reports, so that locks and other observers are unaffected.
fn show_to(observer: &dyn Observer, seen: &Observed) {
    let _ = catch_unwind(AssertUnwindSafe(|| observer.saw(seen)));
}

/// What observers know about a hold. Prevents reporting its end twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shown {
    Holding,
    /// Lost, but not yet released by its task.
    Lost,
    Over,
}

impl Shown {
    /// Returns the event to report, or `None` if it would report the end of the hold again.
    pub(super) fn note(&mut self, what: What) -> Option<What> {
        let (next, what) = match (*self, what) {
            (Shown::Holding, What::Lost(why)) => (Shown::Lost, What::Lost(why)),
            (Shown::Holding, what @ (What::Detached | What::Released(_))) => (Shown::Over, what),
            (Shown::Lost, What::Released(answer)) => (Shown::Over, What::LetGo(answer)),
            (_, What::Lost(_) | What::Detached | What::Released(_)) => return None,
            (shown, what) => (shown, what),
        };
        *self = next;
        Some(what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::{LostWhy, Released};

    fn shown(whats: impl IntoIterator<Item = What>) -> Vec<String> {
        let mut state = Shown::Holding;
        whats
            .into_iter()
            .filter_map(|what| state.note(what))
            .map(|what| format!("{what:?}"))
            .collect()
    }

    #[test]
    fn a_hold_ends_once_and_a_lost_one_is_let_go() {
        let released = || What::Released(Ok(Released::Released));
        let lost = || What::Lost(LostWhy::Expired);
        assert_eq!(
            shown([lost(), released(), released()]),
            ["Lost(Expired)", "LetGo(Ok(Released))"]
        );
        assert_eq!(shown([released(), lost()]), ["Released(Ok(Released))"]);
        assert_eq!(shown([What::Detached, released()]), ["Detached"]);
    }
}
