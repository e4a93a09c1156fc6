//! Compares the edits of a database with those of the core.

use super::{Change, EditSupport, Notification, RecordStore, Write};
use crate::engine::{ClientInfo, Context, EventSender};
use crate::runtime::Runtime;
use leasehold_core::ResourceName;
use leasehold_core::table::Edit;
use leasehold_testkit::edits::{AGE, CLIENT, EditCase, cases, cases_with_takes};
use std::assert_matches;
use std::time::Duration;
use tokio::sync::mpsc::unbounded_channel;

const TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) async fn assert_edits_as_the_core_does<S: RecordStore>(
    open: impl AsyncFnOnce(&Context) -> S,
) {
    let (sender, mut events) = unbounded_channel();
    let context = context(EventSender::new(move |event| drop(sender.send(event))));
    let store = open(&context).await;
    let mut executed = 0;

    let cases: Vec<EditCase> = match store.edit_support() {
        EditSupport::Takes => cases_with_takes(800).collect(),
        _ => cases(500).collect(),
    };
    for (number, case) in cases.into_iter().enumerate() {
        let name = ResourceName::new(&number.to_string()).unwrap();
        // Half of the locks have a free row at first.
        if number.is_multiple_of(2) {
            assert_matches!(edit(&store, &name, &case.edit).await, Write::Conflict(_));
        }
        let version = store_record(&store, &name, &case).await;

        let result = edit(&store, &name, &case.edit).await;

        let stored = store.load(&name).await.unwrap();
        let (Write::Appended(returned) | Write::Conflict(returned)) = &result else {
            panic!("{case:#?}");
        };
        assert_eq!(
            (&returned.text, returned.token_base),
            (&stored.text, version)
        );
        assert_eq!(
            stored.now.since(stored.time_base) < AGE,
            stored.text.is_empty()
        );

        if matches!(result, Write::Conflict(_)) {
            assert_eq!((stored.version, &stored.text), (version, &case.text));
            assert!(case.check(version, None).is_empty());
            continue;
        }

        assert!(stored.version > version, "{case:#?}");
        for message in case.check(version, Some(&stored.text)) {
            if message.starts_with(&format!("g {CLIENT:016x}")) {
                let event = Runtime::timeout(TIMEOUT, events.recv()).await.flatten();
                assert_eq!(
                    format!("{event:?}"),
                    format!("{:?}", Notification::parse(&message))
                );
            }
        }
        executed += 1;
    }

    assert!(executed > 50 && events.is_empty(), "{executed}");
    store.close();
}

pub(crate) fn context(events: EventSender) -> Context {
    Context::new(
        Runtime::with_thread("edits").unwrap(),
        CLIENT,
        ClientInfo {
            host: "h".into(),
            pid: 1,
            program: "p".into(),
            label: None,
        },
        events,
    )
}

async fn edit(store: &impl RecordStore, name: &ResourceName, edit: &Edit) -> Write {
    store.edit(name, edit, TIMEOUT).await.unwrap().unwrap()
}

/// Takes the free lock with an edit, and then moves the record's time base back.
pub(crate) async fn store_record(
    store: &impl RecordStore,
    name: &ResourceName,
    case: &EditCase,
) -> u64 {
    let first = Edit {
        new_record: case.text.clone(),
        ..case.edit.clone()
    };
    let created = edit(store, name, &first).await;
    let stored = store.load(name).await.unwrap();
    assert_eq!(
        (created, &stored.text),
        (Write::Done(stored.token_base), &case.text)
    );

    age_record(store, name).await
}

/// Moves the time base of a record back by [`AGE`], and returns its new version.
pub(crate) async fn age_record(store: &impl RecordStore, name: &ResourceName) -> u64 {
    let stored = store.load(name).await.unwrap();
    let change = Change {
        time_base: Some(stored.now.before(AGE)),
        ..Change::new(stored.version, &stored.text)
    };
    match store.swap(name, change).await.unwrap() {
        Write::Done(version) => version,
        other => panic!("{other:?}"),
    }
}
