//! Releases a contended mutex with `sql/hand_off.sql`.

use super::opener::PgOpener;
use super::session::Session;
use super::sql;
use super::statements::{Values, column_error, parse_write};
use crate::engine::Event;
use crate::engines::record::store::{Stored, Write};
use crate::engines::record::support::link::Link;
use crate::error::Error;
use leasehold_core::ResourceName;
use leasehold_core::hand_off::HandOff;

impl PgOpener {
    pub(super) async fn hand_off(
        &self,
        link: &Link<Session>,
        name: &ResourceName,
        hand_off: HandOff,
    ) -> Result<Write, Error> {
        let values: Values<'_> = &[
            &name.as_str(),
            &hand_off.claim.to_string(),
            &hand_off.is_hot,
            &(HandOff::MAX_APPENDED as i64),
        ];

        let rows = self.query(link, sql::HAND_OFF, values).await?;
        let Some(row) = rows.first() else {
            return Ok(Write::Conflict(Stored::absent()));
        };

        // A notification could arrive on another connection, after the claim has finished.
        let is_next_in_line = row.try_get(6).map_err(column_error)?;
        if is_next_in_line {
            self.claims.events.send(Event::NextInLine(hand_off.claim));
        }
        parse_write(row)
    }
}

#[cfg(test)]
#[cfg(all(unix, feature = "_servers"))]
mod tests {
    use super::super::open_store;
    use super::*;
    use crate::engine::{Event, EventSender};
    use crate::engines::record::store::tests::{age_record, context};
    use crate::engines::record::store::{Notification, RecordStore};
    use crate::runtime::Runtime;
    use leasehold_core::ClaimId;
    use leasehold_core::hand_off::HandedOff;
    use leasehold_testkit::edits::AGE;
    use leasehold_testkit::hand_offs::cases;
    use leasehold_testkit::postgres::PostgresServer;
    use std::time::Duration;
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    /// Returns a sender, and its events as text.
    fn record_events() -> (EventSender, UnboundedReceiver<String>) {
        let (sender, events) = unbounded_channel();
        let sender = EventSender::new(move |event| drop(sender.send(format!("{event:?}"))));
        (sender, events)
    }

    fn events_of(result: &HandedOff, version: u64) -> Vec<String> {
        let grant = result.grant.map(|grant| {
            let message = Notification::granted(&grant, 0).unwrap().message;
            format!(
                "{:?}",
                Notification::parse(&format!("{message}{version}")).unwrap()
            )
        });
        let next = result
            .next_in_line
            .map(|claim| format!("{:?}", Event::NextInLine(claim)));
        grant.into_iter().chain(next).collect()
    }

    #[tokio::test]
    async fn statement_hands_off_as_the_core_releases() {
        let server = PostgresServer::start();
        let (sender, mut events) = record_events();
        let context = context(sender);
        let (store, _) = open_store(
            &crate::url::Url::parse(&server.url()).unwrap(),
            Default::default(),
            &context,
        )
        .await
        .unwrap();
        let mut grants = 0;

        for (number, case) in cases(600).enumerate() {
            let name = ResourceName::new(&number.to_string()).unwrap();
            store.create(&name, &case.text, "").await.unwrap();
            let old_version = age_record(&store, &name).await;

            let write = store.hand_off(&name, case.hand_off).await.unwrap().unwrap();

            let stored = store.load(&name).await.unwrap();
            if let Write::Conflict(returned) = write {
                case.check(None);
                assert_eq!(
                    (returned.version, &returned.text),
                    (old_version, &case.text)
                );
                assert_eq!((stored.version, &stored.text), (old_version, &case.text));
                continue;
            }

            let result = case.check(Some(&stored.text)).unwrap();
            assert_eq!(write, Write::Done(stored.version));
            assert!(stored.version > old_version && stored.token_base == stored.version);
            assert_eq!(
                stored.now.since(stored.time_base) < AGE,
                stored.text.is_empty()
            );

            let mut expected = events_of(&result, stored.version);
            while !expected.is_empty() {
                let event = Runtime::timeout(Duration::from_mins(1), events.recv()).await;
                let index = expected
                    .iter()
                    .position(|text| Some(Some(text.clone())) == event);
                expected.remove(index.unwrap_or_else(|| panic!("{event:?} for {case:#?}")));
            }
            grants += usize::from(result.grant.is_some());
        }

        assert!(grants > 100 && events.is_empty(), "{grants}");
        store.close();
    }

    #[test]
    fn no_claim_is_next_in_line_with_a_synchronous_standby() {
        let server = PostgresServer::start();
        let sql = sql::Sql::new("public", "postgres");
        server.query(&sql.create_tables());
        let [holder, first, second] = [1, 2, 3].map(|client| ClaimId::new(client, 0));

        let is_any_next_in_line = |waiters: &[ClaimId]| {
            let mut text = format!("1 1\nh {holder} 1 +0 0 {} 0 l 0\n", i64::MAX);
            for waiter in waiters {
                text += &format!("w {waiter} 1 1 0 {} 0 0\n", i64::MAX);
            }
            let output = server.query(&format!(
                "DELETE FROM lock; INSERT INTO lock VALUES ('a', 0, NULL, 0, '{text}');
                LISTEN leasehold_0000000000000003;
                PREPARE hand_off (text, text, bool, int8) AS {};
                EXECUTE hand_off ('a', '{holder}', true, 0)",
                sql.statements[sql::HAND_OFF].0
            ));

            assert!(output[0].starts_with("t|"), "{output:?}");
            output[0].ends_with("|t") || output.concat().contains(&format!("n {second} 0"))
        };

        for (standby, is_expected) in [("", true), ("absent", false)] {
            server.set_synchronous_standby(standby);

            for waiters in [&[][..], &[first], &[first, second]] {
                assert_eq!(is_any_next_in_line(waiters), is_expected, "{waiters:?}");
            }
        }
    }
}
