//! The blocking API, blocked runtimes, and the client's own threads.

use super::*;

#[test]
fn blocking_api_needs_no_runtime() {
    let client = blocking::Client::connect("memory:blocking-api").unwrap();
    let contender = blocking::Client::connect("memory:blocking-api").unwrap();
    let lock = client.mutex("a").unwrap().owner(Owner::current_thread());
    let guard = lock.acquire().unwrap();

    let reentered = lock.acquire().unwrap();
    assert_eq!(guard.token(), reentered.token());

    drop(reentered);
    assert!(
        contender
            .mutex("a")
            .unwrap()
            .acquire_timeout(Duration::from_millis(20))
            .unwrap()
            .is_none()
    );

    let waiting =
        std::thread::spawn(move || contender.mutex("a").unwrap().acquire().unwrap().token());
    assert_eq!(guard.state(), GuardState::Held);

    let token = guard.token();
    assert_eq!(guard.release().unwrap(), Released::Released);
    assert!(waiting.join().unwrap() > token);

    client.shutdown();
}

#[test]
fn loss_is_reported_while_runtime_is_blocked() {
    let store = MemoryStore::new();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let (loss_tx, loss_rx) = channel();

    runtime.block_on(async {
        let client = connect(&store).await;
        let guard = client
            .mutex("a")
            .unwrap()
            .ttl(SHORT_TTL)
            .acquire()
            .await
            .unwrap();
        guard.on_lost(move |reason| loss_tx.send(reason).unwrap());

        store.freeze();

        // This blocks the runtime's only thread.
        assert_eq!(loss_rx.recv_timeout(MAX_WAIT).unwrap(), LossReason::Expired);
        store.thaw();
    });
}

#[test]
fn blocked_runtime_loses_no_lock() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let client = Client::connect("memory:").await.unwrap();
        let guard = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
        std::thread::sleep(TTL * 3 / 2);
        assert_ne!(guard.state(), GuardState::Lost);
    });
}

#[tokio::test]
async fn guard_reports_doubt_while_driver_thread_is_blocked() {
    let store = MemoryStore::new();
    let (runtime_tx, runtime_rx) = channel();
    let engine_store = store.clone();
    let engine = |context: leasehold::engine::Context| async move {
        runtime_tx.send(context.runtime.clone()).unwrap();
        Ok(engine_store.engine(context))
    };
    let client = Client::builder().connect_with(engine).await.unwrap();
    let guard = client
        .mutex("a")
        .unwrap()
        .ttl(Duration::from_secs(6))
        .acquire()
        .await
        .unwrap();
    // The store is frozen, so that no renewal succeeds.
    store.freeze();
    let (resume, resumed) = channel::<()>();
    runtime_rx
        .recv()
        .unwrap()
        .spawn(async move { resumed.recv().unwrap_or_default() });

    while guard.remaining() > Duration::from_millis(1900) {
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(guard.state(), GuardState::InDoubt);

    resume.send(()).unwrap();
}

#[test]
fn blocking_api_does_not_stall_inside_async_task() {
    let (done_tx, done_rx) = channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async move {
            let work = tokio::spawn(async move {
                let client = blocking::Client::connect("memory:").unwrap();
                for _ in 0..300 {
                    client
                        .mutex("a")
                        .unwrap()
                        .acquire()
                        .unwrap()
                        .release()
                        .unwrap();
                    client.inspect("a").unwrap();
                }
            });
            done_tx.send(work.await.is_ok()).unwrap();
        });
    });

    assert!(
        done_rx
            .recv_timeout(MAX_WAIT)
            .expect("a call waits for the scheduler that it blocks")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_connect_leaks_no_thread() {
    let (sender, runtime_rx) = channel();
    let engine = |context: leasehold::engine::Context| async move {
        sender.send(context.runtime.clone()).unwrap();
        std::future::pending().await
    };
    assert!(
        timeout(
            Duration::from_millis(10),
            Client::builder().connect_with(engine)
        )
        .await
        .is_err()
    );

    let runtime = runtime_rx.recv().unwrap();
    let is_running = || {
        let (sender, ran) = channel();
        runtime.spawn(async move { sender.send(()).unwrap() });
        ran.recv().is_ok()
    };
    for _ in 0..1_000 {
        if !is_running() {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("the driver's thread still runs");
}
