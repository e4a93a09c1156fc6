//! `Fence`, and the checks that use it to reject writes from a stale holder.

use leasehold::fence::{Checker, Dialect, Fence, FenceError, FencedWrite, RedisFence, SqlFence};
use leasehold::{ClaimId, Client, Error, ErrorKind, LockSet, Token, blocking};

fn fence(token: u64) -> Fence {
    Fence {
        token: Token::new(0, token).unwrap(),
        claim: ClaimId::new(7, token),
    }
}

#[tokio::test]
async fn fence_round_trips_through_text() {
    let client = Client::connect("memory:").await.unwrap();
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();
    assert_eq!(
        guard.fence(),
        Fence {
            token: guard.token(),
            claim: guard.claim()
        }
    );

    let text = "17-00000000000000070000000000000011";
    assert_eq!(fence(17).to_string(), text);
    assert_eq!(text.parse::<Fence>().unwrap(), fence(17));
    assert_eq!("17".parse::<Fence>().unwrap_err().kind(), ErrorKind::Config);
}

#[test]
fn sql_fence_rejects_stale_token() {
    let database = rusqlite::Connection::open_in_memory().unwrap();
    let write = |token: u64| {
        let SqlFence {
            create_table,
            sql,
            resource,
            token,
            claim,
            ..
        } = fence(token).sql("a");
        database.execute(create_table, []).unwrap();
        database.execute(sql, (resource, token, claim)).is_ok()
    };
    assert_eq!([2, 1, 2, 3].map(write), [true, false, true, true]);

    let mysql: SqlFence = fence(2).mysql(String::from("a"));
    assert_eq!((mysql.resource.as_str(), mysql.token), ("a", 2_i64));
    assert!(mysql.sql.contains("ON DUPLICATE KEY"));
    assert!(mysql.create_table.contains("leasehold_fence"));
}

#[test]
#[cfg(feature = "redis")]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn redis_fence_rejects_stale_token() {
    let server = crate::support::redis::RedisServer::start();
    let write = |token: u64| {
        let RedisFence {
            script,
            value_key,
            fence_key,
            token,
            claim,
            ..
        } = fence(token).redis("a");
        let args: [&str; 8] = [
            "EVAL", script, "2", &value_key, &fence_key, &token, &claim, "x",
        ];
        server.try_query::<String>(&args).is_ok()
    };

    assert_eq!([2, 1, 2, 3].map(write), [true, false, true, true]);
    assert_eq!(server.query::<u32>(&["EXISTS", "a", "a:fence"]), 2);
}

#[tokio::test]
async fn redis_fence_has_a_script_for_reads() {
    let client = Client::connect("memory:").await.unwrap();
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();

    let script: &'static str = guard.fence().redis("balance").read_script;

    assert!(script.contains("STALE") && script.contains("'GET', KEYS[1]"));
}

#[tokio::test]
async fn checker_rejects_stale_token() {
    for checker in [Checker::new(), Checker::default()] {
        let write: FencedWrite = checker.enter("a", fence(2)).await.unwrap();
        drop(write);

        assert_eq!(
            checker.enter("a", fence(1)).await.unwrap_err().kind(),
            ErrorKind::Lost
        );
        assert!(checker.enter("b", fence(1)).await.is_ok());
    }
}

#[tokio::test]
async fn set_has_one_fence_per_name_in_name_order() {
    let client = Client::connect("memory:").await.unwrap();
    let locks = [client.mutex("b").unwrap(), client.mutex("a").unwrap()];
    let set = LockSet::new(locks).unwrap().acquire().await.unwrap();

    let fences: Result<Vec<(&str, Fence)>, Error> = set.fences();

    let guards = set.guards();
    assert_eq!(
        fences.unwrap(),
        [("a", guards[0].fence()), ("b", guards[1].fence())]
    );
}

#[tokio::test]
async fn set_with_a_reader_has_no_fences() {
    let client = Client::connect("memory:").await.unwrap();
    let locks = [
        client.mutex("a").unwrap(),
        client.rw_lock("b").unwrap().read(),
    ];
    let set = LockSet::new(locks).unwrap().acquire().await.unwrap();

    assert_eq!(set.fences().unwrap_err().kind(), ErrorKind::Config);
}

#[test]
fn blocking_set_has_fences() {
    let client = blocking::Client::connect("memory:").unwrap();
    let set = client.lock_all(["b", "a"]).unwrap().acquire().unwrap();

    let fences: Result<Vec<(&str, Fence)>, Error> = set.fences();

    let guards = set.guards();
    assert_eq!(
        fences.unwrap(),
        [("a", guards[0].fence()), ("b", guards[1].fence())]
    );
}

#[tokio::test]
async fn guards_and_sets_fence_in_one_call() {
    let client = Client::connect("memory:").await.unwrap();
    let set = client
        .lock_all(["a", "b"])
        .unwrap()
        .acquire()
        .await
        .unwrap();
    let guard = &set.guards()[0];
    let blocking_client = blocking::Client::connect("memory:").unwrap();
    let blocking_set = blocking_client.lock_all(["c"]).unwrap().acquire().unwrap();

    let database = rusqlite::Connection::open_in_memory().unwrap();
    let execute = |sql: &str| database.execute_batch(sql);
    let execute_async = |sql: String| std::future::ready(execute(&sql));

    for (setup, expected) in [
        ("", "invalid"),
        (Dialect::Sqlite.create_table(), "no transaction"),
        ("BEGIN", "fenced"),
        ("UPDATE leasehold_fence SET token = token + 1", "stale"),
        ("PRAGMA query_only = true", "driver"),
    ] {
        execute(setup).unwrap();

        let results = [
            guard.fence_with(Dialect::Sqlite, execute_async).await,
            guard.blocking_fence_with(Dialect::Sqlite, execute),
            set.fence_with(Dialect::Sqlite, execute_async).await,
            set.blocking_fence_with(Dialect::Sqlite, execute),
            blocking_set.fence_with(Dialect::Sqlite, execute),
            blocking_set.guards()[0].fence_with(Dialect::Sqlite, execute),
        ];

        assert_eq!(results.map(outcome_of), [expected; 6]);
    }
}

fn outcome_of(result: Result<(), FenceError<rusqlite::Error>>) -> &'static str {
    match result {
        Ok(()) => "fenced",
        Err(FenceError::Stale) => "stale",
        Err(FenceError::NoTransaction) => "no transaction",
        Err(FenceError::Invalid(error)) if error.kind() == ErrorKind::Config => "invalid",
        Err(FenceError::Driver(rusqlite::Error::SqliteFailure(..))) => "driver",
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn table_statements_need_no_guard() {
    const POSTGRES: &str = Dialect::Postgres.create_table();
    const MYSQL: &str = Dialect::MySql.create_table();

    assert!(POSTGRES.contains("resource text"));
    assert!(MYSQL.contains("resource varbinary"));
}
