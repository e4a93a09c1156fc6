//! Claims, renewals and releases that share their commands behave like those that are sent alone.

use crate::support::redis::RedisServer;
use crate::support::redis_client::{Client, eventually};
use futures_util::future::{join, join_all};
use leasehold::engine::Operation;
use leasehold::{ClaimId, Error, Token};
use leasehold_core::{ClaimReply, ReleaseMode, ReleaseReply, RequestError};
use leasehold_testkit::proxy::Proxy;
use std::assert_matches;
use std::collections::BTreeSet;

const COUNTER: &str = "leasehold:\u{1}token";

/// The commands that users' ACLs allow for locking. A batch must need no other.
const RELEASED_ACL: &str = "+append +del +eval +evalsha +exists +get +hdel +hexists +hget +hgetall \
    +hlen +hmget +hset +incr +incrby +info +lindex +lrange +lrem +persist +pexpire +pexpireat +pttl \
    +publish +rpush +set +subscribe +time +unsubscribe +zadd +zrange +zrem +zremrangebyscore \
    +script|load +client|setname";

/// Creates a user with these rules, and returns `url` with its login.
fn login(server: &RedisServer, url: &str, rules: &str) -> String {
    let command = format!("ACL SETUSER app on >pw ~leasehold:* {rules}");
    server.query::<()>(&command.split_whitespace().collect::<Vec<_>>());
    // Redis 6.0 has no rules for channels.
    let _ = server.try_query::<()>(&["ACL", "SETUSER", "app", "&leasehold:*"]);

    url.replace("//", "//app:pw@")
}

fn calls(server: &RedisServer, command: &str) -> u64 {
    let stats: String = server.query(&["INFO", "commandstats"]);
    let rest = stats
        .split(&format!("cmdstat_{command}:calls="))
        .nth(1)
        .unwrap_or("0");
    rest.split(',').next().unwrap().parse().unwrap()
}

fn held_locks(server: &RedisServer) -> Vec<String> {
    server
        .keys()
        .into_iter()
        .filter(|key| !key.contains('\u{1}'))
        .collect()
}

fn tokens(holds: &[(ClaimId, Token)]) -> BTreeSet<Token> {
    holds.iter().map(|(_, token)| *token).collect()
}

async fn claim_together(client: &Client, count: usize) -> Vec<Result<ClaimReply, Error>> {
    let claim = async |lock: usize| {
        client
            .claim(&lock.to_string(), client.new_id(), 1, false)
            .await
    };
    join_all((0..count).map(claim)).await
}

/// Leaves each lock a minute of its 90 s, so that a renewal shows.
fn shorten_leases(server: &RedisServer) {
    for key in held_locks(server) {
        server.query::<()>(&["PEXPIRE", &key, "60000"]);
    }
}

fn is_renewed(server: &RedisServer, lock: usize) -> bool {
    server.query::<i64>(&["PTTL", &format!("leasehold:{lock}")]) > 60_000
}

/// Acquires and releases 20 locks, and returns their tokens.
async fn cycle(client: &Client) -> BTreeSet<Token> {
    let holds = client.hold_together(20).await;
    for reply in client.release_together(&holds).await {
        assert_eq!(reply.unwrap(), ReleaseReply::Released);
    }

    assert_eq!(tokens(&holds).len(), holds.len(), "tokens are unique");
    tokens(&holds)
}

#[tokio::test]
async fn batch_needs_only_the_smallest_acl() {
    let server = RedisServer::start();
    let client = Client::open(&login(&server, &server.url(), RELEASED_ACL)).await;
    server.query::<()>(&["CONFIG", "RESETSTAT"]);

    let first = cycle(&client).await;
    let second = cycle(&client).await;

    assert!(first.last() < second.first());
    assert_eq!(
        second.last().unwrap().counter(),
        server.query::<u64>(&["GET", COUNTER])
    );
    assert_eq!(held_locks(&server), [""; 0]);
    assert!(calls(&server, "incr") + calls(&server, "incrby") <= 4);
    assert!(
        calls(&server, "del") < 20,
        "40 releases share their commands"
    );
}

#[tokio::test]
async fn batch_keeps_the_outcomes_of_its_locks_apart() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let mut other = Client::open(&server.url()).await;
    let holds = client.hold_together(7).await;
    let (waiter, _) = other.enqueue("2").await;
    server.query::<()>(&["DEL", "leasehold:3", "leasehold:4", "leasehold:5"]);
    other.hold("4").await;
    server.query::<()>(&["RPUSH", "leasehold:5", "another type"]);

    let released = client.release_together(&holds).await;
    let claimed = claim_together(&client, 7).await;

    use ClaimReply::{Busy, Granted};
    use ReleaseReply::{Absent, Released, Taken};
    assert_matches!(
        released[1..],
        [
            Ok(Released),
            Ok(Released),
            Ok(Absent),
            Ok(Taken(_)),
            Err(_),
            Ok(Released)
        ],
        "{released:?}"
    );
    assert_matches!(
        claimed[1..],
        [
            Ok(Granted(_)),
            Ok(Busy(_)),
            Ok(Granted(_)),
            Ok(Busy(_)),
            Err(_),
            Ok(Granted(_))
        ],
        "{claimed:?}"
    );
    assert!(other.recv_grant(waiter).await.token > holds[2].1);
}

#[tokio::test]
async fn renewals_share_a_script_under_the_smallest_acl() {
    let server = RedisServer::start();
    let client = Client::open(&login(&server, &server.url(), RELEASED_ACL)).await;
    let holds = client.hold_together(40).await;

    // The second round finds no script, and the third one sends it along.
    for round in 0..3 {
        if round == 1 {
            server.query::<()>(&["SCRIPT", "FLUSH"]);
        }
        shorten_leases(&server);
        server.query::<()>(&["CONFIG", "RESETSTAT"]);

        let held = client.renew_together(&holds).await;

        assert_eq!(held, [Some(true); 40]);
        assert!((0..40).all(|lock| is_renewed(&server, lock)));
        let scripts = calls(&server, "evalsha") + calls(&server, "eval");
        assert!(round == 1 || scripts < 20, "{scripts} in round {round}");
    }
}

#[tokio::test]
async fn batch_keeps_the_renewals_of_its_locks_apart() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let mut other = Client::open(&server.url()).await;
    let holds = client.hold_together(8).await;
    let (waiter, _) = other.enqueue("2").await;
    server.query::<()>(&["DEL", "leasehold:3", "leasehold:4", "leasehold:5"]);
    other.hold("4").await;
    server.query::<()>(&["RPUSH", "leasehold:5", "another type"]);
    let revoke = other.request("6", holds[6].0, Operation::Release(ReleaseMode::Revoke));
    other.engine.release(revoke).await.unwrap();
    shorten_leases(&server);

    let held = client.renew_together(&holds).await;

    let kept = Some(true);
    let lost = Some(false);
    let failed = None;
    assert_eq!(held, [kept, kept, kept, lost, lost, failed, lost, kept]);
    let renewed: Vec<usize> = (0..8).filter(|lock| is_renewed(&server, *lock)).collect();
    assert_eq!(renewed, [0, 1, 2, 7]);

    client.release_together(&holds).await;
    assert!(other.recv_grant(waiter).await.token > holds[2].1);
}

#[tokio::test]
async fn tokens_rise_after_counter_and_scripts_are_lost() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let mut before = cycle(&client).await;

    // Each claim raises the counter, and the order in which they see their replies varies.
    for _ in 0..100 {
        server.query::<()>(&["FLUSHALL"]);
        server.query::<()>(&["SCRIPT", "FLUSH"]);

        let after = cycle(&client).await;
        assert!(before.last() < after.first());
        before = after;
    }
}

#[tokio::test]
async fn range_that_starts_below_the_floor_is_not_used() {
    let server = RedisServer::start();
    // A counter that is ahead of the clock becomes the client's floor as it is.
    let (seconds, _): (u64, u64) = server.query(&["TIME"]);
    server.query::<()>(&["SET", COUNTER, &((seconds + 3600) * 1_000_000).to_string()]);
    let client = Client::open(&server.url()).await;
    let start: u64 = server.query(&["DECRBY", COUNTER, "10"]);

    let tokens = cycle(&client).await;

    assert!(
        tokens.first().unwrap().counter() > start + 20,
        "{tokens:?} after {start}"
    );
}

#[tokio::test]
async fn failed_increment_leaves_no_lock_behind() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    server.query::<()>(&["SET", COUNTER, "not a number"]);

    let replies = claim_together(&client, 8).await;

    assert!(replies.iter().all(Result::is_err), "{replies:?}");
    assert_eq!(held_locks(&server), [""; 0]);
}

#[tokio::test]
async fn lost_reply_leaves_each_outcome_unknown() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = Client::open(&proxy.url()).await;
    proxy.lose_reply_to(b"$6\r\nINCRBY");

    let replies = claim_together(&client, 8).await;

    assert!(
        replies[1..]
            .iter()
            .all(|reply| reply.as_ref().is_err_and(RequestError::outcome_unknown)),
        "{replies:?}"
    );
}

#[tokio::test]
async fn release_never_overtakes_its_own_claim() {
    let server = RedisServer::start();
    let client = Client::open(&server.url()).await;
    let cancel = async |lock: usize| {
        let name = lock.to_string();
        let claim = client.new_id();
        join(
            client.claim(&name, claim, 1, true),
            client.release_with(&name, claim, true),
        )
        .await
    };

    join_all((0..8).map(cancel)).await;

    assert_eq!(held_locks(&server), [""; 0]);
}

#[tokio::test]
async fn unsubscribed_client_sees_force_release_inside_batch() {
    let server = RedisServer::start();
    let proxy = Proxy::for_port(server.port());
    let client = Client::open(&login(&server, &proxy.url(), "+@all -subscribe")).await;
    let operator = Client::open(&server.url()).await;
    proxy.hold_back_from(b"$6\r\nINCRBY");
    let take_over = async {
        eventually("all keys are set", || held_locks(&server).len() == 4).await;
        let value: String = server.query(&["GET", "leasehold:2"]);
        let revoke = Operation::Release(ReleaseMode::RevokeNow);
        let request = operator.request("2", value[..32].parse().unwrap(), revoke);
        operator.engine.release(request).await.unwrap();
        operator.hold("2").await;
        proxy.resume_request();
    };

    let (replies, ()) = join(claim_together(&client, 4), take_over).await;

    use ClaimReply::{Busy, Granted};
    assert_matches!(
        replies[1..],
        [Ok(Granted(_)), Ok(Busy(_)), Ok(Granted(_))],
        "{replies:?}"
    );
}
