//! When a recovery opens, and that it always closes.

use super::{acquire, connect, counter, flush, is_busy, is_open, job, restart, space};
use crate::support::redis::{RedisServer, call_script};
use crate::support::redis_client::eventually;
use leasehold_wire::recovery::{self, Evidence};
use std::time::Duration;

const HOUR_US: u64 = 3_600_000_000;
const NO_EVIDENCE: Evidence = Evidence { seen: 0, floor: 0 };

fn state(server: &RedisServer, field: &str) -> Option<String> {
    server.query(&["HGET", &space().recovery(0).state, field])
}

fn set_state(server: &RedisServer, field: &str, value: &str) {
    server.query::<()>(&["HSET", &space().recovery(0).state, field, value]);
}

/// Opens a recovery if there is a reason, as a client would that knows `run`.
fn open(server: &RedisServer, evidence: Evidence, run: &str) {
    call_script(server, &recovery::open(&space().recovery(0), evidence, run));
}

#[tokio::test]
async fn first_attempt_on_a_new_server_gets_its_lock() {
    let server = RedisServer::start();

    let client = connect(&server.plain_url()).await;

    assert!(job(&client).try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn flush_waits_only_for_listeners_of_its_database() {
    let server = RedisServer::start();
    let _guard = acquire(job(&connect(&server.plain_url()).await)).await;
    let mut other_database = server.connection();
    let mut other_database = other_database.as_pubsub();
    other_database
        .subscribe(space().recovery(1).roll_call)
        .unwrap();
    let mut monitor = server.connection();
    let mut monitor = monitor.as_pubsub();
    monitor.psubscribe("*").unwrap();

    // One transaction shows the state before any client has answered.
    let call = recovery::open(&space().recovery(0), NO_EVIDENCE, "");
    let (pause, unanswered): (u64, u64) = redis::pipe()
        .atomic()
        .cmd("FLUSHDB")
        .ignore()
        .cmd("EVAL")
        .arg((call.script.source, 2, call.keys(), call.args()))
        .ignore()
        .hget(&call.keys()[1], "pause")
        .hget(&call.keys()[1], "unanswered")
        .query(&mut server.connection())
        .unwrap();

    assert_eq!((pause, unanswered), (0, 1));
    eventually("it closes", || !is_open(&server)).await;
}

#[tokio::test]
async fn proof_of_a_loss_doubles_the_pause() {
    let server = RedisServer::start();
    open(&server, NO_EVIDENCE, "");
    assert_eq!(state(&server, "pause").unwrap(), "2000000");

    open(&server, Evidence { seen: 5, floor: 0 }, "");

    assert_eq!(state(&server, "pause").unwrap(), "4000000");
}

#[tokio::test]
async fn silent_listener_and_backward_clock_only_delay_the_end() {
    let server = RedisServer::start();
    let mut silent = server.connection();
    let mut silent = silent.as_pubsub();
    silent.subscribe(space().recovery(0).roll_call).unwrap();
    open(&server, NO_EVIDENCE, "");
    let opened: u64 = state(&server, "opened").unwrap().parse().unwrap();
    set_state(&server, "opened", &(opened + HOUR_US).to_string());

    let client = connect(&server.plain_url()).await;

    assert!(!is_busy(job(&client)).await);
}

#[tokio::test]
async fn servers_that_share_their_state_open_a_recovery_once() {
    let server = RedisServer::start();
    open(&server, NO_EVIDENCE, "");
    let id = state(&server, "id");
    let run = state(&server, "run").unwrap();

    // The other server's write arrives, during the recovery and after it.
    set_state(&server, "run", "abc");
    open(&server, NO_EVIDENCE, "");
    assert_eq!(state(&server, "id"), id);
    connect(&server.plain_url()).await;
    set_state(&server, "run", "abc");
    open(&server, NO_EVIDENCE, &run);

    assert!(!is_open(&server));
}

#[tokio::test]
async fn counter_ahead_of_the_clock_opens_a_recovery_and_lowers_no_token() {
    for options in ["", "?recovery=off"] {
        let mut server = RedisServer::start();
        connect(&server.plain_url()).await.shutdown().await;
        let ahead = counter(&server) + HOUR_US;
        server.query::<()>(&["SET", space().counter(), &ahead.to_string()]);
        server.query::<()>(&["SAVE"]);
        restart(&mut server);

        open(&server, NO_EVIDENCE, "");

        assert!(is_open(&server));
        let client = connect(&(server.plain_url() + options)).await;
        assert!(acquire(job(&client)).await.token().counter() > ahead);
    }
}

#[test]
fn restore_extends_the_pause_up_to_its_cap() {
    let server = RedisServer::start();
    open(&server, NO_EVIDENCE, "");
    let number = |field| state(&server, field).unwrap().parse::<u64>().unwrap();
    let extend = recovery::extend(&space().recovery(0), number("id"));
    let opened = number("opened");

    set_state(&server, "opened", &(opened - 10_000_000).to_string());
    call_script(&server, &extend);
    assert!((12_000_000..30_000_000).contains(&number("pause")));

    set_state(&server, "opened", &(opened - HOUR_US).to_string());
    call_script(&server, &extend);
    assert_eq!(number("pause"), 30_000_000);
}

#[tokio::test]
async fn last_answer_to_a_roll_call_ends_the_extension() {
    let server = RedisServer::start();
    connect(&server.plain_url()).await.shutdown().await;
    let run = state(&server, "run").unwrap();
    let keys = space().recovery(0);
    let listeners = || server.query::<(String, u32)>(&["PUBSUB", "NUMSUB", &keys.roll_call]);
    eventually("the client is gone", || listeners().1 == 0).await;
    let mut listener = server.connection();
    let mut listener = listener.as_pubsub();
    listener.subscribe(&keys.roll_call).unwrap();
    flush(&server);
    open(&server, NO_EVIDENCE, &run);
    let id = state(&server, "id").unwrap().parse().unwrap();
    // Whatever the speed of this test, the pause is not over.
    let opened: u64 = state(&server, "opened").unwrap().parse().unwrap();
    call_script(&server, &recovery::extend(&keys, id));
    set_state(&server, "opened", &(opened + HOUR_US).to_string());

    call_script(&server, &recovery::close(&keys, NO_EVIDENCE, id, None));
    assert!(is_open(&server));
    call_script(&server, &recovery::close(&keys, NO_EVIDENCE, id, Some(1)));
    assert!(!is_open(&server));
}

#[tokio::test]
async fn clock_that_went_back_stays_an_error() {
    let server = RedisServer::start();
    let ahead = (2_000_000_000_000_000 + HOUR_US).to_string();
    server.query::<()>(&["SET", space().counter(), &ahead]);
    let client = connect(&server.plain_url()).await;
    flush(&server);

    let error = job(&client).acquire_timeout(Duration::from_secs(6)).await;

    let message = error.unwrap_err().to_string();
    assert!(message.contains("clock went back"), "{message}");
}

#[tokio::test]
async fn counter_rises_to_the_largest_reported_token() {
    let server = RedisServer::start();
    let client = connect(&server.plain_url()).await;
    server.query::<()>(&["INCRBY", space().counter(), &HOUR_US.to_string()]);
    let token = acquire(job(&client)).await.token();

    flush(&server);

    let other = connect(&server.plain_url()).await.mutex("other").unwrap();
    assert!(acquire(other).await.token() > token);
}
