//! The events of the tracing adapter, with their levels and fields.
#![cfg_attr(
    windows,
    allow(
        clippy::missing_const_for_thread_local,
        reason = "it misses `const` on this target"
    )
)]

use leasehold::engine::{Context, Engine};
use leasehold::engines::memory::MemoryStore;
use leasehold::observers::Tracing;
use leasehold::{Client, Error, Guard, LossReason, Owner, Renewal};
use std::assert_matches;
use std::cell::RefCell;
use std::fmt::{Debug, Write};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Instrument, Metadata, Subscriber};

/// Records each event as `LEVEL message field=value …`.
struct Recorder;

static EVENTS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Each span's name, and its parent's name and fields. A span's id is its index plus one.
static SPANS: Mutex<Vec<Line>> = Mutex::new(Vec::new());

thread_local! {
    static ENTERED: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

fn current_span_name() -> String {
    let index = ENTERED.with_borrow(|entered| entered.last().copied());
    index.map_or(String::new(), |index| {
        SPANS.lock().unwrap()[index].0.clone()
    })
}

/// An event's message or a span's name, and its formatted fields.
struct Line(String, String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            write!(self.0, "{value:?}").unwrap();
        } else {
            write!(self.1, " {}={value:?}", field.name()).unwrap();
        }
    }
}

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "leasehold"
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut line = Line(
            span.metadata().name().into(),
            format!(" in {}", current_span_name()),
        );
        span.record(&mut line);
        let mut spans = SPANS.lock().unwrap();
        spans.push(line);
        Id::from_u64(spans.len() as u64)
    }

    fn record(&self, id: &Id, values: &Record<'_>) {
        values.record(&mut SPANS.lock().unwrap()[id.into_u64() as usize - 1]);
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(String::new(), String::new());
        event.record(&mut line);
        EVENTS
            .lock()
            .unwrap()
            .push(format!("{} {}{}", event.metadata().level(), line.0, line.1));
    }

    fn enter(&self, id: &Id) {
        ENTERED.with_borrow_mut(|entered| entered.push(id.into_u64() as usize - 1));
    }

    fn exit(&self, _: &Id) {
        ENTERED.with_borrow_mut(Vec::pop);
    }
}

/// Returns the events of `resource`, once the latest one contains `last`.
async fn wait_for_events(resource: &str, last: &str) -> Vec<String> {
    let start = Instant::now();
    loop {
        let field = format!("resource=\"{resource}\"");
        let lines: Vec<String> = EVENTS
            .lock()
            .unwrap()
            .iter()
            .filter(|line| line.contains(&field))
            .cloned()
            .collect();
        if lines.last().is_some_and(|line| line.contains(last)) {
            return lines;
        }
        assert!(
            start.elapsed() < Duration::from_mins(1),
            "timed out before {last}: {lines:#?}"
        );
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn new_client(store: &MemoryStore) -> Client {
    static ONCE: OnceLock<()> = OnceLock::new();
    ONCE.get_or_init(|| tracing::subscriber::set_global_default(Recorder).unwrap());
    let engine = store.clone();
    let connect =
        |context: Context| async move { Ok::<Arc<dyn Engine>, Error>(engine.engine(context)) };
    Client::builder()
        .observer(Arc::new(Tracing))
        .connect_with(connect)
        .await
        .unwrap()
}

fn messages(lines: &[String]) -> Vec<&str> {
    lines
        .iter()
        .map(|line| line.split(" resource=").next().unwrap())
        .collect()
}

#[tokio::test]
async fn hold_is_logged_at_debug_with_claim_and_token() {
    let client = new_client(&MemoryStore::new()).await;
    let guard = client.mutex("ordinary").unwrap().acquire().await.unwrap();
    let claim = guard.claim();
    let token = guard.token();
    guard.release().await.unwrap();

    let lines = wait_for_events("ordinary", "released").await;

    assert_eq!(
        messages(&lines),
        ["DEBUG requested", "DEBUG granted", "DEBUG released"]
    );
    assert!(
        lines
            .iter()
            .all(|line| line.contains(&format!("claim={claim}")) && line.contains("after_ms=")),
        "{lines:#?}"
    );
    assert!(
        lines[1].contains(&format!("token={}", token.as_u64())),
        "{lines:#?}"
    );
    assert!(lines[2].contains("took_ms="), "{lines:#?}");
}

#[tokio::test]
async fn failed_renewal_is_a_warning_and_loss_is_an_error() {
    let store = MemoryStore::new();
    let client = new_client(&store).await;
    let guard = client
        .mutex("troubled")
        .unwrap()
        .ttl(Duration::from_secs(6))
        .acquire()
        .await
        .unwrap();

    store.fail(Some(Error::unavailable("the store is loading")));
    assert_eq!(guard.lost().await, LossReason::Expired);

    let lines = wait_for_events("troubled", "ERROR lost").await;
    assert!(
        lines.iter().any(|line| line.starts_with("WARN in doubt")),
        "{lines:#?}"
    );

    let failed = lines
        .iter()
        .find(|line| line.starts_with("WARN not renewed"))
        .unwrap();
    assert!(
        failed.contains("cause=\"unavailable\"") && failed.contains("the store is loading"),
        "{failed}"
    );
    assert!(
        lines.last().unwrap().contains("cause=\"expired\""),
        "{lines:#?}"
    );
}

#[tokio::test]
async fn grant_timeout_and_loss_are_child_spans_of_caller() {
    let client = new_client(&MemoryStore::new()).await;
    let lock = client.rw_lock("spans").unwrap().write();
    let caller = async {
        let guard = lock.acquire().await.unwrap();
        assert_eq!(
            guard.run(async { current_span_name() }).await.unwrap(),
            "leasehold.hold"
        );
        assert!(
            lock.acquire_timeout(Duration::from_millis(50))
                .await
                .unwrap()
                .is_none()
        );
        client.revoke("spans", false).await.unwrap();
        guard.lost().await;
        guard.token().as_u64()
    };

    let token = caller
        .instrument(tracing::info_span!(target: "leasehold", "caller"))
        .await;

    let head = r#" in caller leasehold.lock.name="spans" leasehold.lock.kind="write" "#;
    let spans = SPANS.lock().unwrap();
    let ours = spans
        .iter()
        .filter_map(|span| Some(format!("{} {}", span.0, span.1.strip_prefix(head)?)));
    let token = format!(r#"leasehold.token="{token}""#);
    let loss = r#"leasehold.loss.reason="revoked" otel.status_code="ERROR" error.type="revoked""#;
    let expected = [
        format!(r#"leasehold.acquire {token} leasehold.outcome="granted""#),
        format!(r#"leasehold.hold {token} leasehold.outcome="lost" {loss}"#),
        r#"leasehold.acquire leasehold.outcome="timeout""#.to_owned(),
    ];
    assert_eq!(ours.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn waiting_for_own_lock_warns_of_a_likely_deadlock() {
    let client = new_client(&MemoryStore::new()).await;
    let lock = client.mutex("twice").unwrap();
    let _guard = lock.acquire().await.unwrap();
    // A different task that waits for the same lock causes no warning.
    let other = lock.clone();
    tokio::spawn(async move { other.acquire().await.map(drop) });
    let warnings = || {
        let events = EVENTS.lock().unwrap();
        let is_ours = |line: &&String| line.contains("deadlock") && line.contains("\"twice\"");
        events.iter().filter(is_ours).cloned().collect::<Vec<_>>()
    };
    let first_warning = async {
        while warnings().is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };

    tokio::select! {
        result = lock.acquire() => panic!("{result:?}"),
        warned = tokio::time::timeout(Duration::from_mins(1), first_warning) => warned.unwrap(),
    }

    let expected =
        "WARN likely deadlock: this call waits for \"twice\", held by this process (pid ";
    assert_matches!(&warnings()[..], [warning] if warning.starts_with(expected));
}

#[tokio::test]
async fn rejection_and_nearing_max_hold_are_logged() {
    let client = new_client(&MemoryStore::new()).await;
    let limited = client
        .mutex("limited")
        .unwrap()
        .ttl(Duration::from_secs(3))
        .renew(Renewal::Off);

    let guard = limited
        .clone()
        .max_hold(Duration::from_millis(100))
        .acquire()
        .await
        .unwrap();
    assert!(limited.try_acquire().await.unwrap().is_none());

    guard.lost().await;
    let lines = wait_for_events("limited", "ERROR lost").await;
    assert!(
        lines
            .iter()
            .any(|line| line.starts_with("DEBUG not granted") && line.contains("cause=\"held\"")),
        "{lines:#?}"
    );
    assert!(
        lines
            .iter()
            .any(|line| line.starts_with("WARN four fifths of max_hold")),
        "{lines:#?}"
    );
}

#[tokio::test]
async fn capacity_mismatch_is_a_warning_with_both_numbers() {
    let client = new_client(&MemoryStore::new()).await;
    let _older = client
        .semaphore("permits", 2)
        .unwrap()
        .acquire()
        .await
        .unwrap();
    let newer = client
        .semaphore("permits", 5)
        .unwrap()
        .acquire()
        .await
        .unwrap();
    newer.release().await.unwrap();
    let lines = wait_for_events("permits", "DEBUG released").await;

    let warning = lines
        .iter()
        .find(|line| line.starts_with("WARN clients disagree"))
        .unwrap();

    assert!(warning.contains("in_use=2 wanted=5"), "{warning}");
}

#[tokio::test]
async fn fence_warns_only_if_the_lock_is_shared() {
    let client = new_client(&MemoryStore::new()).await;
    let guard = client
        .rw_lock("fenced")
        .unwrap()
        .write()
        .acquire()
        .await
        .unwrap();

    let as_writer = guard.fence();
    guard.downgrade().await.unwrap();
    assert_eq!(guard.fence(), as_writer);

    let lines = wait_for_events("fenced", "WARN").await;
    assert_eq!(
        lines
            .iter()
            .filter(|line| line.contains("cannot fence"))
            .count(),
        1,
        "{lines:#?}"
    );
}

#[tokio::test]
async fn task_with_guard_and_end_token_causes_one_warning() {
    let client = new_client(&MemoryStore::new()).await;

    for name in ["escaped", "escaped again"] {
        let lock = client.mutex(name).unwrap();
        let work = async |guard: Guard| {
            let task = guard
                .end_token()
                .run_until_cancelled_owned(async move { guard.lost().await });
            Ok::<_, Error>(tokio::spawn(task))
        };
        let task = lock.using(None, work).await.unwrap();

        assert!(lock.try_acquire().await.unwrap().is_none());
        task.abort();
    }

    let events = EVENTS.lock().unwrap();
    let warnings = events
        .iter()
        .filter(|line| line.starts_with("WARN `using` has returned"));
    assert_eq!(warnings.count(), 1);
    assert_matches!(&client.warnings()[..], [only] if only.starts_with("escaped: `using`"));
}

#[tokio::test]
async fn guard_or_end_token_alone_causes_no_warning() {
    let client = new_client(&MemoryStore::new()).await;
    let lock = client.mutex("not escaped").unwrap().owner(Owner::new());
    let take_token = async |guard: Guard| Ok::<_, Error>(guard.end_token());

    let ended = lock.using(None, take_token).await.unwrap();
    let _outer = lock
        .using(None, async |guard| Ok::<_, Error>(guard))
        .await
        .unwrap();
    let reentered = lock.using(None, take_token).await.unwrap();

    assert!(ended.is_cancelled() && !reentered.is_cancelled());
    assert_eq!(client.warnings(), Vec::<String>::new());
}
