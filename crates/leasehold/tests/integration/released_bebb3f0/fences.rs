//! `Fence`, and the checks that use it to reject writes from a stale holder.

use crate::support::redis::RedisServer;
use leasehold::fence::{Checker, Fence, FencedWrite, RedisFence, SqlFence};
use leasehold::{ClaimId, Client, ErrorKind, Token};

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
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn redis_fence_rejects_stale_token() {
    let server = RedisServer::start();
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
