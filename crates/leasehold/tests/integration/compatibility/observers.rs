//! The `Observer` trait and the built-in observers.

use crate::compatibility::{LONG_TTL, TIMEOUT};
use leasehold::observers::{Metrics, Tracing};
use leasehold::{Client, EventKind, Failure, LockEvent, Observer, ResourceName};
use metrics_exporter_prometheus::PrometheusBuilder;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Sends the name of each event to a channel.
struct Words(Mutex<Sender<&'static str>>);

impl Observer for Words {
    fn on_event(&self, event: &LockEvent) {
        let LockEvent {
            resource, claim, ..
        } = event;
        let is_release = matches!(event.kind(), EventKind::Released(_));
        assert_eq!((resource.as_str(), claim.to_string().len()), ("a", 32));
        assert!(event.elapsed() < TIMEOUT);
        assert_eq!(event.release_latency().is_some(), is_release);
        self.0
            .lock()
            .unwrap()
            .send(event_name(event.kind()))
            .unwrap();
    }

    fn is_inline(&self) -> bool {
        true
    }
}

fn event_name(kind: &EventKind) -> &'static str {
    match kind {
        EventKind::Attempt => "attempt",
        EventKind::Detached => "detached",
        EventKind::Failed(Failure::Cancelled) => "cancelled",
        EventKind::Failed(Failure::Error(_)) => "error",
        EventKind::Failed(Failure::Held) => "held",
        EventKind::Failed(Failure::GrantTooLate) => "too late",
        EventKind::Failed(Failure::TimedOut) => "timed out",
        EventKind::Granted(_) => "granted",
        EventKind::InDoubt => "in doubt",
        EventKind::LetGo(_) => "let go",
        EventKind::Lost(_) => "lost",
        EventKind::NearMaxHold => "near max_hold",
        EventKind::Recovered => "recovered",
        EventKind::Released(_) => "released",
        EventKind::Renewed => "renewed",
        EventKind::RenewalFailed(_) => "renewal failed",
        EventKind::ServerFailed(_) => "server failed",
        EventKind::Unprotected => "unprotected",
        EventKind::Waiting { by: _ } => "waiting",
        _ => "of a later release",
    }
}

#[tokio::test]
async fn custom_observer_receives_events_in_order() {
    let (sender, receiver) = channel();
    let builder = Client::builder().observer(Arc::new(Words(Mutex::new(sender))));
    let client = builder.connect("memory:").await.unwrap();
    let lock = client.mutex("a").unwrap();

    let guard = lock.acquire().await.unwrap();
    assert!(lock.try_acquire().await.unwrap().is_none());
    guard.release().await.unwrap();

    let events = [(); 5].map(|()| receiver.recv_timeout(TIMEOUT).unwrap());
    assert_eq!(
        events,
        ["attempt", "granted", "attempt", "held", "released"]
    );
}

#[derive(Default)]
struct Recorder(Mutex<Vec<LockEvent>>);

impl Observer for Recorder {
    fn on_event(&self, event: &LockEvent) {
        self.0.lock().unwrap().push(event.clone());
    }

    fn is_inline(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn observer_gets_events_with_their_accessors() {
    let recorder = Arc::new(Recorder::default());
    let client = Client::builder()
        .observer(recorder.clone())
        .connect("memory:")
        .await
        .unwrap();

    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();
    let token = guard.token();
    guard.release().await.unwrap();
    client.shutdown().await;

    let events = recorder.0.lock().unwrap();
    assert!(
        events
            .iter()
            .any(|event| matches!(event.kind(), EventKind::Granted(granted) if *granted == token))
    );
    let release = events
        .iter()
        .find(|event| matches!(event.kind(), EventKind::Released(Ok(_))))
        .unwrap();
    assert!(release.elapsed() < LONG_TTL && release.release_latency().is_some());
}

/// Sends the permit counts of each capacity event to a channel.
struct Capacities(Sender<(u32, u32)>);

impl Observer for Capacities {
    fn on_event(&self, event: &LockEvent) {
        if let EventKind::Capacity { in_use, wanted } = event.kind() {
            let _ = self.0.send((*in_use, *wanted));
        }
    }
}

#[tokio::test]
async fn observer_sees_capacity_mismatch() {
    let (sender, receiver) = channel();
    let builder = Client::builder().observer(Arc::new(Capacities(sender)));
    let client = builder.connect("memory:").await.unwrap();

    let _first = client
        .semaphore("a", 2)
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();
    let _second = client
        .semaphore("a", 5)
        .unwrap()
        .ttl(LONG_TTL)
        .acquire()
        .await
        .unwrap();

    assert_eq!(receiver.recv_timeout(TIMEOUT).unwrap(), (2, 5));
}

/// The metrics that dashboards and alerts read.
const METRICS: [&str; 19] = [
    "leasehold_acquire_seconds",
    "leasehold_attempts_total",
    "leasehold_detached_total",
    "leasehold_failures_total",
    "leasehold_grants_total",
    "leasehold_hand_offs_total",
    "leasehold_held",
    "leasehold_hold_seconds",
    "leasehold_in_doubt_total",
    "leasehold_losses_total",
    "leasehold_mean_hold_seconds",
    "leasehold_near_max_hold_total",
    "leasehold_recovered_total",
    "leasehold_release_seconds",
    "leasehold_releases_total",
    "leasehold_renewal_failures_total",
    "leasehold_renewals_total",
    "leasehold_success_ratio",
    "leasehold_waiting",
];

#[tokio::test]
async fn metrics_observer_exports_all_metrics() {
    let recorder = PrometheusBuilder::new()
        .set_buckets(&Metrics::BUCKETS)
        .unwrap();
    let recorder = recorder.build_recorder();
    let handle = recorder.handle();
    let recorder = Arc::new(recorder);
    let group = |name: &ResourceName| {
        name.as_str()
            .split(':')
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    let grouped = Metrics::on(recorder.clone()).by(group);
    let ungrouped = Metrics::on(recorder);
    ungrouped.register();
    Metrics::new().register();
    let builder = Client::builder()
        .observer(Arc::new(grouped))
        .observer(Arc::new(Tracing));
    let client = builder
        .observer(Arc::new(ungrouped))
        .connect("memory:")
        .await
        .unwrap();

    client
        .mutex("order:1")
        .unwrap()
        .acquire()
        .await
        .unwrap()
        .release()
        .await
        .unwrap();

    let start = Instant::now();
    while METRICS
        .iter()
        .any(|name| !handle.render().contains(&format!("\n{name}")))
    {
        assert!(
            start.elapsed() < TIMEOUT,
            "one of {METRICS:?} is missing:\n{}",
            handle.render()
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(
        handle
            .render()
            .contains("leasehold_grants_total{group=\"order\"} 1")
    );
}
