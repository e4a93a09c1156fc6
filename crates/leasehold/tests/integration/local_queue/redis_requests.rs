//! The requests of a local queue on Redis: their number, their tokens, and who resends them.

use super::*;

/// Counts the requests to a server, without those for registries and the library's own checks.
fn count_requests(server: &crate::support::redis::RedisServer) -> u64 {
    let stats: String = server.query(&["INFO", "commandstats"]);
    let calls = |name: &str| {
        let line = stats
            .lines()
            .find_map(|line| line.strip_prefix(&format!("cmdstat_{name}:calls=")))?;
        line.split(',').next()?.parse::<u64>().ok()
    };
    ["exec", "evalsha", "eval"]
        .into_iter()
        .filter_map(calls)
        .sum()
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn sixteen_tasks_send_at_most_one_request_per_8_hand_offs() {
    let server = crate::support::redis::RedisServer::start();
    run_test(async {
        let one = connect(&server.url()).await;
        let before = count_requests(&server);

        let tasks = (0..16).map(|_| {
            let lock = lock(&one);
            tokio::spawn(async move {
                for _ in 0..250 {
                    lock.acquire().await.unwrap().release().await.unwrap();
                }
            })
        });
        for task in tasks.collect::<Vec<_>>() {
            timeout(MAX_WAIT, task).await.unwrap().unwrap();
        }

        let requests = count_requests(&server) - before;
        // On a slow machine the last reply may be too old, so the lock is released in the store.
        assert!(requests <= 4_000 / 8, "{requests} requests in 4000 cycles");
    });
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn tokens_rise_in_queue_when_store_loses_counter() {
    let mut server = crate::support::redis::RedisServer::start();
    let url = server.url();
    run_test(async {
        let one = connect(&url).await;
        let other = connect(&url).await;
        let counter = server
            .keys()
            .into_iter()
            .find(|key| key.contains("counter") || key.contains("token"));

        let mut last = 0;
        for round in 0..3 {
            let mut held = lock(&one).acquire().await.unwrap();
            let mut queue = Vec::new();
            for _ in 0..30 {
                queue.push(enqueue(lock(&one)).await);
            }
            for next in queue {
                match round {
                    0 => {
                        let _: i64 =
                            server.query(&["DEL", counter.as_ref().expect("there is a counter")]);
                    }
                    1 => {
                        let _: String = server.query(&["FLUSHALL"]);
                    }
                    _ => {}
                }
                assert!(held.token().as_u64() > last, "round {round}");
                last = held.token().as_u64();
                let _ = held.release().await;
                held = granted(next).await;
            }

            for client in [&one, &other] {
                assert!(held.token().as_u64() > last, "round {round}");
                last = held.token().as_u64();
                let _ = held.release().await;
                held = timeout(MAX_WAIT, lock(client).acquire())
                    .await
                    .unwrap()
                    .unwrap();
            }

            held.release().await.unwrap();
            server.kill();
            server.restart();
        }
    });
}

#[test]
fn driver_resends_request_after_runtime_shutdown() {
    // A request without a connection fails after two seconds.
    let is_fast = delay_after_runtime_shutdown() < Duration::from_millis(1_500);
    assert!(
        is_fast,
        "the second task waited for the reply to the dropped request"
    );
}

/// Returns how long the second task waits after the first task's runtime has shut down and dropped
/// their shared request.
fn delay_after_runtime_shutdown() -> Duration {
    let runtime = || {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap()
    };
    let first_runtime = runtime();
    let second_runtime = runtime();
    let store = MemoryStore::new();
    let one = first_runtime.block_on(connect_memory(&store));
    store.freeze();
    // The first task's request is in flight, on behalf of the whole queue.
    let first = first_runtime.block_on(enqueue(lock(&one)));
    let second = second_runtime.block_on(enqueue(lock(&one)));
    first_runtime.shutdown_timeout(MAX_WAIT);
    assert!(first.is_finished());
    store.thaw();
    let start = Stopwatch::start();
    second_runtime.block_on(async {
        granted(second).await.release().await.unwrap();
        await_empty(&one).await;
    });
    start.elapsed()
}
