//! A fence on MySQL rejects an old snapshot, and leaves neither a snapshot nor a gap lock behind.
#![cfg(feature = "mysql")]

use futures_util::future::join_all;
use leasehold::fence::{Dialect, FenceError};
use leasehold::{Client, Guard, GuardSet, Lock, LockSet};
use leasehold_testkit::mysql::MysqlServer;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error as MyError};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A server whose table `counter` has a row for each of the names `0` to `299`.
struct Shop {
    server: MysqlServer,
    locks: Client,
}

impl Shop {
    /// Returns one for each value of `innodb_snapshot_isolation` that the server has.
    async fn start_all() -> [Shop; 2] {
        [Shop::start("OFF").await, Shop::start("ON").await]
    }

    async fn start(isolation: &str) -> Shop {
        let option = format!("--loose-innodb-snapshot-isolation={isolation}");
        let server = MysqlServer::start_with(&[&option, "--max-connections=400"]);
        let rows: Vec<String> = (0..300).map(|name| format!("({name}, 0)")).collect();
        server.query(&format!(
            "CREATE DATABASE app; USE app;\n{};
             CREATE TABLE counter (name int PRIMARY KEY, value int); INSERT INTO counter VALUES {}",
            Dialect::MySql.create_table(),
            rows.join(", ")
        ));

        let locks = Client::connect("memory:").await.unwrap();
        Shop { server, locks }
    }

    async fn begin(&self) -> Conn {
        let mut tx = Conn::from_url(self.server.url("app")).await.unwrap();
        tx.query_drop("BEGIN").await.unwrap();
        tx
    }

    /// Returns a new holder. The previous one has lost the lock, but can still write.
    async fn next_holder(&self, name: usize) -> Guard {
        self.free_lock(name).await.acquire().await.unwrap()
    }

    async fn next_holders(&self, names: RangeInclusive<usize>) -> GuardSet {
        let locks = join_all(names.map(|name| self.free_lock(name))).await;
        LockSet::new(locks).unwrap().acquire().await.unwrap()
    }

    async fn free_lock(&self, name: usize) -> Lock {
        // With leading zeros, the rows are in the order of the numbers.
        let name = format!("{name:03}");
        self.locks.revoke_now(&name).await.unwrap();
        self.locks.mutex(&*name).unwrap().local_queue(false)
    }

    async fn commit_as_next_holder(&self, name: usize) {
        let mut tx = self.begin().await;
        fence(&mut tx, &self.next_holder(name).await).await.unwrap();
        increment_and_commit(&mut tx, name).await;
    }

    async fn wait_for_blocked_transaction(&self) {
        let blocked = "SELECT 1 FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'";
        while self.server.query(blocked).is_empty() {
            // The server refreshes this table only after 100 ms without a read.
            tokio::time::sleep(Duration::from_millis(150)).await;
        }
    }
}

async fn fence(tx: &mut Conn, guard: &Guard) -> Result<(), FenceError<MyError>> {
    guard
        .fence_with(Dialect::MySql, |sql| tx.query_drop(sql))
        .await
}

async fn read(tx: &mut Conn, name: usize) -> u32 {
    let sql = format!("SELECT value FROM counter WHERE name = {name}");
    tx.query_first(sql).await.unwrap().unwrap()
}

async fn increment_and_commit(tx: &mut Conn, name: usize) {
    let sql = format!("UPDATE counter SET value = value + 1 WHERE name = {name}");
    tx.query_drop(sql).await.unwrap();
    tx.query_drop("COMMIT").await.unwrap();
}

fn is_old_snapshot(result: &Result<(), FenceError<MyError>>) -> bool {
    let advice = "retry in a new transaction";
    matches!(result, Err(FenceError::Invalid(error)) if error.to_string().contains(advice))
}

#[tokio::test]
async fn transaction_sees_and_updates_what_others_commit_after_its_fence() {
    for shop in Shop::start_all().await {
        // The first round creates the fence's row.
        for round in 0..3 {
            let mut tx = shop.begin().await;
            fence(&mut tx, &shop.next_holder(0).await).await.unwrap();

            increment_and_commit(&mut shop.begin().await, 1).await;

            assert_eq!(read(&mut tx, 1).await, 2 * round + 1);
            increment_and_commit(&mut tx, 1).await;
        }
    }
}

#[tokio::test]
async fn old_snapshot_gives_the_documented_error() {
    for shop in Shop::start_all().await {
        for _ in 0..2 {
            let mut tx = shop.begin().await;
            read(&mut tx, 0).await;
            shop.commit_as_next_holder(0).await;

            let result = fence(&mut tx, &shop.next_holder(0).await).await;

            assert!(is_old_snapshot(&result), "{result:?}");
            tx.query_drop("ROLLBACK").await.unwrap();
        }
    }
}

#[tokio::test]
async fn fence_waits_for_the_previous_holders_commit() {
    for shop in Shop::start_all().await {
        // Each name has no row at first.
        for (name, has_written, round) in [(0, false, 1), (0, false, 2), (1, true, 1), (1, true, 2)]
        {
            let (mut previous, mut tx) = (shop.begin().await, shop.begin().await);
            let guard = shop.next_holder(name).await;
            fence(&mut previous, &guard).await.unwrap();
            if has_written {
                let write = "UPDATE counter SET value = value + 1 WHERE name = 9";
                tx.query_drop(write).await.unwrap();
            }
            let guard = shop.next_holder(name).await;

            let (result, ()) = tokio::join!(fence(&mut tx, &guard), async {
                shop.wait_for_blocked_transaction().await;
                increment_and_commit(&mut previous, name).await;
            });

            result.unwrap();
            if !has_written {
                increment_and_commit(&mut shop.begin().await, 8).await;
                assert_eq!(read(&mut tx, 8).await, round, "a snapshot is left");
            }
            assert_eq!(read(&mut tx, name).await, round);
            tx.query_drop("COMMIT").await.unwrap();
        }
    }
}

#[tokio::test]
async fn set_with_a_new_and_an_existing_row_is_checked_and_leaves_no_snapshot() {
    for shop in Shop::start_all().await {
        let (mut old_tx, mut tx) = (shop.begin().await, shop.begin().await);
        read(&mut old_tx, 1).await;
        shop.commit_as_next_holder(1).await;
        let set = shop.next_holders(0..=1).await;

        let result = set.fence_with(Dialect::MySql, |sql| old_tx.query_drop(sql));
        assert!(is_old_snapshot(&result.await));
        old_tx.query_drop("ROLLBACK").await.unwrap();

        let result = set.fence_with(Dialect::MySql, |sql| tx.query_drop(sql));
        result.await.unwrap();
        increment_and_commit(&mut shop.begin().await, 2).await;
        assert_eq!(read(&mut tx, 2).await, 1);
    }
}

#[tokio::test]
async fn earlier_write_survives_and_other_names_are_not_blocked() {
    let shop = Shop::start("OFF").await;
    let mut tx = shop.begin().await;
    tx.query_drop("UPDATE counter SET value = 7 WHERE name = 0")
        .await
        .unwrap();

    fence(&mut tx, &shop.next_holder(0).await).await.unwrap();
    shop.commit_as_next_holder(1).await;

    assert_eq!(read(&mut tx, 0).await, 7);
}

#[derive(Clone, Copy, Debug)]
struct Race {
    name: usize,
    has_row: bool,
    has_read: bool,
    /// True if the fence is that of a set, whose other lock has a row.
    is_set: bool,
    /// The index of the statement before which an earlier holder tries to commit.
    position: usize,
}

const MAX_STATEMENTS: usize = 24;

#[tokio::test]
async fn earlier_holder_is_never_missed_between_two_statements() {
    for shop in Shop::start_all().await {
        let mut races = Vec::new();
        for (has_row, is_set) in [(false, false), (true, false), (false, true)] {
            for has_read in [false, true] {
                for position in 0..MAX_STATEMENTS {
                    let name = 2 * races.len();
                    races.push(Race {
                        name,
                        has_row,
                        has_read,
                        is_set,
                        position,
                    });
                }
            }
        }

        // On MySQL, a set that has read keeps a gap lock. These rows confine it to its own name.
        for race in &races {
            shop.commit_as_next_holder(race.name + 1).await;
            if race.has_row {
                shop.commit_as_next_holder(race.name).await;
            }
        }

        join_all(races.into_iter().map(|race| play(&shop, race))).await;
    }
}

async fn play(shop: &Shop, race: Race) {
    let name = race.name;
    let earlier = shop.next_holder(name).await;
    let names = name..=name + usize::from(race.is_set);
    let set = shop.next_holders(names).await;
    let (mut earlier_tx, mut tx) = (shop.begin().await, shop.begin().await);
    let brief_waits = "SET innodb_lock_wait_timeout = 1";
    earlier_tx.query_drop(brief_waits).await.unwrap();
    if race.has_read {
        read(&mut tx, name).await;
    }

    let mut has_committed = false;
    let execute = async |script: String| {
        assert!(script.split(';').count() <= MAX_STATEMENTS);
        for (index, statement) in script.split(';').enumerate() {
            if index == race.position {
                has_committed = fence(&mut earlier_tx, &earlier).await.is_ok();
                if has_committed {
                    increment_and_commit(&mut earlier_tx, name).await;
                }
                earlier_tx.query_drop("ROLLBACK").await?;
            }
            tx.query_drop(statement).await?;
        }
        Ok(())
    };
    let result = set.fence_with(Dialect::MySql, execute).await;

    if race.has_read && has_committed {
        assert!(is_old_snapshot(&result), "{race:?}: {result:?}");
    } else {
        assert!(result.is_ok(), "{race:?}: {result:?}");
        let committed = read(&mut earlier_tx, name).await;
        assert_eq!(read(&mut tx, name).await, committed, "{race:?}");
    }
}
