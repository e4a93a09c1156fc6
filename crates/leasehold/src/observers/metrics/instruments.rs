//! The counters, gauges and histograms of one group of resources, and how each event changes them.

use crate::observers::observer::{EventKind, LockEvent};
use crate::observers::outcome_labels::{error_label, failure_label, loss_label, release_label};
use metrics::{
    Counter, Gauge, Histogram, Key, Label, Level, Metadata, Recorder, SharedString, Unit,
};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

// These lists must have every value that the functions of `outcome_labels` return, or
// `Labelled::get` panics. All values are registered in advance, so that each series starts at zero.
const FAILURE_CAUSES: [&str; 9] = [
    "cancelled",
    "config",
    "held",
    "lost",
    "permission",
    "spent",
    "timeout",
    "unavailable",
    "unsupported",
];
const LOSS_CAUSES: [&str; 5] = ["ended", "expired", "other", "revoked", "store"];
const RELEASE_RESULTS: [&str; 5] = ["expired", "gone", "released", "taken", "unknown"];
const RENEWAL_FAILURE_CAUSES: [&str; 5] =
    ["config", "lost", "permission", "unavailable", "unsupported"];

static METADATA: Metadata<'_> =
    Metadata::new("leasehold", Level::INFO, Some("leasehold::observers"));

pub(super) struct Instruments {
    attempts: Counter,
    grants: Counter,
    failures: Labelled<Counter>,
    losses: Labelled<Counter>,
    releases: Labelled<Counter>,
    detached: Counter,
    hand_offs: Counter,
    renewals: Counter,
    renewal_failures: Labelled<Counter>,
    in_doubt: Counter,
    recovered: Counter,
    near_max_hold: Counter,
    outside_queue: Counter,
    waiting: Gauge,
    waiting_for_slot: Gauge,
    held: Gauge,
    acquire_granted: Histogram,
    acquire_failed: Labelled<Histogram>,
    hold: Histogram,
    release: Histogram,
    success_ratio: SuccessRatio,
    mean_hold: MeanDuration,
}

impl Instruments {
    pub(super) fn register(recorder: &dyn Recorder, group: Option<&SharedString>) -> Instruments {
        let scope = MetricScope { recorder, group };

        Instruments {
            attempts: scope.counter("leasehold_attempts_total", "Attempts to acquire"),
            grants: scope.counter("leasehold_grants_total", "Attempts that were granted"),
            failures: scope.counters(
                "leasehold_failures_total",
                "Attempts that were not granted, by cause",
                ("cause", &FAILURE_CAUSES),
            ),
            losses: scope.counters(
                "leasehold_losses_total",
                "Holds that ended without a release, by cause",
                ("cause", &LOSS_CAUSES),
            ),
            releases: scope.counters(
                "leasehold_releases_total",
                "Holds that were released, by the store's answer",
                ("answer", &RELEASE_RESULTS),
            ),
            detached: scope.counter("leasehold_detached_total", "Holds that were detached"),
            hand_offs: scope.counter(
                "leasehold_hand_offs_total",
                "Releases that handed the lock off to a task of the same client",
            ),
            renewals: scope.counter("leasehold_renewals_total", "Successful renewals"),
            renewal_failures: scope.counters(
                "leasehold_renewal_failures_total",
                "Failed renewals, by cause; each is retried",
                ("cause", &RENEWAL_FAILURE_CAUSES),
            ),
            in_doubt: scope.counter(
                "leasehold_in_doubt_total",
                "Holds that became in doubt: less than a third of the lease was left",
            ),
            recovered: scope.counter(
                "leasehold_recovered_total",
                "Holds that recovered from doubt",
            ),
            near_max_hold: scope.counter(
                "leasehold_near_max_hold_total",
                "Holds that passed four fifths of their max_hold",
            ),
            outside_queue: scope.counter(
                "leasehold_outside_queue_total",
                "Claims that had to wait outside the store's queue",
            ),
            waiting: scope.gauge("leasehold_waiting", Unit::Count, "Attempts now waiting"),
            waiting_for_slot: scope.gauge(
                "leasehold_waiting_for_slot",
                Unit::Count,
                "Attempts that wait in the client until the store has answered earlier ones",
            ),
            held: scope.gauge("leasehold_held", Unit::Count, "Current holds"),
            acquire_granted: scope.histogram(
                "leasehold_acquire_seconds",
                ACQUIRE_HELP,
                Some(("outcome", "granted")),
            ),
            acquire_failed: scope.histograms(
                "leasehold_acquire_seconds",
                ACQUIRE_HELP,
                ("outcome", &FAILURE_CAUSES),
            ),
            hold: scope.histogram(
                "leasehold_hold_seconds",
                "Time from the grant to the release, loss or detach",
                None,
            ),
            release: scope.histogram(
                "leasehold_release_seconds",
                "Time from a release to its reply",
                None,
            ),
            success_ratio: SuccessRatio::new(group),
            mean_hold: MeanDuration::new(scope.gauge(
                "leasehold_mean_hold_seconds",
                Unit::Seconds,
                "Mean time of all holds that ended",
            )),
        }
    }

    pub(super) fn record(&self, event: &LockEvent, recorder: &dyn Recorder) {
        match event.kind() {
            EventKind::Attempt => {
                self.attempts.increment(1);
                self.waiting.increment(1.0);
            }
            EventKind::Granted(_) => {
                self.waiting.decrement(1.0);
                self.held.increment(1.0);
                self.grants.increment(1);
                self.acquire_granted.record(event.elapsed());
                self.success_ratio.add_success(recorder);
            }
            EventKind::Failed(reason) => {
                self.record_failure(failure_label(reason), event.elapsed(), recorder)
            }
            EventKind::Released(result) => {
                self.releases.get(release_label(result)).increment(1);
                match event.release_latency() {
                    Some(latency) => self.release.record(latency),
                    // Only a hand-off within the client has no latency, since it sends no request.
                    None => self.hand_offs.increment(1),
                }
                self.record_hold_end(event.elapsed());
            }
            EventKind::Lost(reason) => {
                self.losses.get(loss_label(*reason)).increment(1);
                self.record_hold_end(event.elapsed());
            }
            EventKind::Detached => {
                self.detached.increment(1);
                self.record_hold_end(event.elapsed());
            }
            EventKind::SlotWaitStarted => self.waiting_for_slot.increment(1.0),
            EventKind::SlotWaitEnded => self.waiting_for_slot.decrement(1.0),
            EventKind::OutsideQueue => self.outside_queue.increment(1),
            EventKind::Renewed => self.renewals.increment(1),
            EventKind::RenewalFailed(error) => self
                .renewal_failures
                .get(error_label(error.kind()))
                .increment(1),
            EventKind::PoolWaitStarted => self.waiting.increment(1.0),
            EventKind::PoolWaitEnded => self.waiting.decrement(1.0),
            EventKind::InDoubt => self.in_doubt.increment(1),
            EventKind::Recovered => self.recovered.increment(1),
            EventKind::NearMaxHold => self.near_max_hold.increment(1),
            // `LetGo` is the release of a hold whose end was already counted as a loss.
            EventKind::Capacity { .. }
            | EventKind::LetGo(_)
            | EventKind::RequestFailed(_)
            | EventKind::ServerFailed(_)
            | EventKind::Unprotected
            | EventKind::Waiting { .. } => {}
        }
    }

    fn record_failure(&self, cause: &'static str, elapsed: Duration, recorder: &dyn Recorder) {
        self.waiting.decrement(1.0);
        self.failures.get(cause).increment(1);
        self.acquire_failed.get(cause).record(elapsed);

        // `spent` is the label of a grant that arrived too late to be used. The ratio is defined
        // without those: see `SUCCESS_HELP`.
        if cause != "spent" {
            self.success_ratio.add_failure(recorder);
        }
    }

    fn record_hold_end(&self, held: Duration) {
        self.held.decrement(1.0);
        self.hold.record(held);
        self.mean_hold.add(held);
    }
}

/// Counts a request that one of several servers failed. The counter is registered on demand, since
/// the servers are not known in advance.
pub(super) fn count_server_failure(recorder: &dyn Recorder, server: &str) {
    let name = "leasehold_server_failures_total";
    let help = "Requests that one of several servers failed, by server";
    recorder.describe_counter(name.into(), Some(Unit::Count), help.into());
    let key = Key::from_parts(name, vec![Label::new("server", server.to_owned())]);
    recorder.register_counter(&key, &METADATA).increment(1);
}

const SUCCESS_HELP: &str = "Share of finished attempts that were granted, excluding spent ones";
const ACQUIRE_HELP: &str = "Time from an attempt to its grant or failure, by outcome";

/// Registers metrics with a recorder, all under the same `group` label.
struct MetricScope<'a> {
    recorder: &'a dyn Recorder,
    group: Option<&'a SharedString>,
}

impl MetricScope<'_> {
    fn counter(&self, name: &'static str, help: &'static str) -> Counter {
        self.recorder
            .describe_counter(name.into(), Some(Unit::Count), help.into());
        self.recorder
            .register_counter(&self.key(name, None), &METADATA)
    }

    fn counters(
        &self,
        name: &'static str,
        help: &'static str,
        (label, values): (&'static str, &[&'static str]),
    ) -> Labelled<Counter> {
        self.recorder
            .describe_counter(name.into(), Some(Unit::Count), help.into());
        let counter = |value| {
            self.recorder
                .register_counter(&self.key(name, Some((label, value))), &METADATA)
        };
        Labelled::new(values, counter)
    }

    fn gauge(&self, name: &'static str, unit: Unit, help: &'static str) -> Gauge {
        self.recorder
            .describe_gauge(name.into(), Some(unit), help.into());
        self.recorder
            .register_gauge(&self.key(name, None), &METADATA)
    }

    fn histogram(
        &self,
        name: &'static str,
        help: &'static str,
        label: Option<(&'static str, &'static str)>,
    ) -> Histogram {
        self.recorder
            .describe_histogram(name.into(), Some(Unit::Seconds), help.into());
        self.recorder
            .register_histogram(&self.key(name, label), &METADATA)
    }

    fn histograms(
        &self,
        name: &'static str,
        help: &'static str,
        (label, values): (&'static str, &[&'static str]),
    ) -> Labelled<Histogram> {
        Labelled::new(values, |value| {
            self.histogram(name, help, Some((label, value)))
        })
    }

    fn key(&self, name: &'static str, label: Option<(&'static str, &'static str)>) -> Key {
        let group = self.group.map(|group| Label::new("group", group.clone()));
        let label = label.map(|(name, value)| Label::from_static_parts(name, value));
        Key::from_parts(name, group.into_iter().chain(label).collect::<Vec<_>>())
    }
}

/// One metric for each value of a label.
struct Labelled<T> {
    by_value: Vec<(&'static str, T)>,
}

impl<T> Labelled<T> {
    fn new(values: &[&'static str], mut metric: impl FnMut(&'static str) -> T) -> Labelled<T> {
        Labelled {
            by_value: values.iter().map(|value| (*value, metric(value))).collect(),
        }
    }

    fn get(&self, value: &str) -> &T {
        let found = self.by_value.iter().find(|(known, _)| *known == value);
        &found.expect("every label value is registered").1
    }
}

/// A gauge of the share of successes. It is registered at the first outcome, since any initial value
/// would distort the average of a fleet.
struct SuccessRatio {
    successes: AtomicU64,
    failures: AtomicU64,
    group: Option<SharedString>,
    gauge: OnceLock<Gauge>,
}

impl SuccessRatio {
    fn new(group: Option<&SharedString>) -> SuccessRatio {
        SuccessRatio {
            successes: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            group: group.cloned(),
            gauge: OnceLock::new(),
        }
    }

    fn add_success(&self, recorder: &dyn Recorder) {
        let is_first = self.successes.fetch_add(1, Ordering::SeqCst) == 0;
        // Without failures the gauge stays at 1 and need not be set again.
        if is_first || self.failures.load(Ordering::SeqCst) > 0 {
            self.publish(recorder);
        }
    }

    fn add_failure(&self, recorder: &dyn Recorder) {
        self.failures.fetch_add(1, Ordering::SeqCst);
        self.publish(recorder);
    }

    fn publish(&self, recorder: &dyn Recorder) {
        let gauge = self.gauge.get_or_init(|| {
            let group = self.group.as_ref();
            let scope = MetricScope { recorder, group };
            scope.gauge("leasehold_success_ratio", Unit::Count, SUCCESS_HELP)
        });
        set_from_sums(gauge, [&self.successes, &self.failures], |good, bad| {
            good / (good + bad)
        });
    }
}

struct MeanDuration {
    nanos: AtomicU64,
    count: AtomicU64,
    gauge: Gauge,
}

impl MeanDuration {
    fn new(gauge: Gauge) -> MeanDuration {
        MeanDuration {
            nanos: AtomicU64::new(0),
            count: AtomicU64::new(0),
            gauge,
        }
    }

    fn add(&self, time: Duration) {
        self.nanos.fetch_add(
            u64::try_from(time.as_nanos()).unwrap_or(u64::MAX),
            Ordering::SeqCst,
        );
        self.count.fetch_add(1, Ordering::SeqCst);
        set_from_sums(&self.gauge, [&self.nanos, &self.count], |nanos, count| {
            nanos / (count * 1e9)
        });
    }
}

/// Sets a gauge to a value computed from two sums. Repeats until the sums are stable, since this
/// thread may have overwritten another thread's newer value.
fn set_from_sums(gauge: &Gauge, sums: [&AtomicU64; 2], value: impl Fn(f64, f64) -> f64) {
    let read = || sums.map(|sum| sum.load(Ordering::SeqCst));
    let mut previous = read();
    loop {
        gauge.set(value(previous[0] as f64, previous[1] as f64));
        let current = read();
        if current == previous {
            return;
        }
        previous = current;
    }
}
