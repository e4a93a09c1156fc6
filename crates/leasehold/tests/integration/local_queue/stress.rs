//! Stress tests: tasks join and leave local queues while the store hangs, fails and loses data.

use super::*;

/// Runs threads that join the queue briefly, so that the last one often leaves while another joins.
/// `check` gets the result of each acquire after a few polls, if there is one.
fn churn_queue(client: &Client, check: impl Fn(Option<Result<Guard, leasehold::Error>>) + Sync) {
    // A busy machine runs fewer rounds, instead of reaching the test's timeout.
    let deadline = std::time::Instant::now() + MAX_WAIT / 2;
    let has_time = move |_: &u32| std::time::Instant::now() < deadline;

    std::thread::scope(|scope| {
        for thread in 0..4u32 {
            let lock = lock(client);
            let check = &check;
            scope.spawn(move || {
                for round in (0..60_000u32).take_while(has_time) {
                    let mut acquire = Box::pin(lock.acquire());
                    let polls = (round * 7 + thread * 3) % 40;
                    let result = (0..=polls).find_map(|_| {
                        std::hint::spin_loop();
                        (&mut acquire).now_or_never()
                    });
                    drop(acquire);
                    check(result);
                }
            });
        }
    });
}

#[test]
fn joining_as_last_waiter_leaves_does_not_fail() {
    run_test(async {
        let url = "memory:join_as_last_leaves";
        let one = connect(url).await;
        let other = connect(url).await;
        let held = lock(&other).acquire().await.unwrap();

        let client = one.clone();
        let churn = tokio::task::spawn_blocking(move || {
            churn_queue(&client, |result| {
                assert!(result.is_none(), "the lock is held: {result:?}")
            });
        });
        churn.await.unwrap();

        await_waiters(&other, 0).await;
        held.release().await.unwrap();
        await_empty(&other).await;
    });
}

#[test]
fn delivered_grant_survives_last_waiter_leaving() {
    run_test(async {
        let one = connect("memory:delivered_grant").await;
        let client = one.clone();
        let churn = tokio::task::spawn_blocking(move || {
            churn_queue(&client, |result| {
                let Some(guard) = result else { return };
                let guard = guard.unwrap();
                (0..3).for_each(|_| std::thread::yield_now());
                assert_eq!(guard.state(), GuardState::Held);
            });
        });
        churn.await.unwrap();
        await_empty(&one).await;
    });
}

/// A xorshift generator, so that a seed reproduces a run.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 20) % bound
    }
}

#[derive(Default)]
struct Attempts {
    started: AtomicUsize,
    ended: AtomicUsize,
    /// Outcomes without a start. Counted, since a panic in an observer does not fail the test.
    unmatched: AtomicUsize,
}

impl Observer for Attempts {
    fn on_event(&self, event: &LockEvent) {
        match event.kind() {
            EventKind::Attempt => self.started.fetch_add(1, Ordering::SeqCst),
            EventKind::Granted(_) | EventKind::Failed(_) => {
                let ended = self.ended.fetch_add(1, Ordering::SeqCst) + 1;
                self.unmatched.fetch_add(
                    usize::from(ended > self.started.load(Ordering::SeqCst)),
                    Ordering::SeqCst,
                )
            }
            _ => 0,
        };
    }
}

/// Acquires and uses the lock with random options, or gives up while waiting.
async fn acquire_randomly(client: &Client, resource: Option<&Resource>, mut rng: Rng) {
    let policies = [
        lock(client).ttl(Duration::from_millis(400)),
        lock(client)
            .ttl(Duration::from_millis(500))
            .renew(Renewal::Off),
        lock(client)
            .ttl(Duration::from_millis(600))
            .full_ttl(true)
            .max_hold(Duration::from_millis(50)),
        lock(client)
            .ttl(Duration::from_millis(700))
            .min_hold(Duration::from_millis(2)),
    ];
    let lock = &policies[rng.below(8).saturating_sub(4) as usize];
    let guard = match rng.below(4) {
        0 => timeout(Duration::from_micros(rng.below(30_000)), lock.acquire())
            .await
            .ok()
            .map(|result| result.unwrap()),
        1 => lock
            .acquire_timeout(Duration::from_micros(rng.below(60_000)))
            .await
            .ok()
            .flatten(),
        _ => Some(lock.acquire().await.unwrap()),
    };
    let Some(guard) = guard else { return };
    if guard.check(Duration::from_millis(50)).is_ok()
        && let Some(resource) = resource
    {
        resource.access(&guard).await;
    }
    if rng.below(10) == 0 {
        sleep(Duration::from_millis(rng.below(500))).await;
    }
    if rng.below(2) == 0 {
        let _ = guard.release().await;
    }
}

/// Freezes and fails the store at random times. With `loses_data`, it also loses its holders.
async fn inject_faults(store: &MemoryStore, mut rng: Rng, loses_data: bool) {
    let resource = ResourceName::new("a").unwrap();
    for _ in 0..15 {
        sleep(Duration::from_millis(rng.below(150))).await;
        if loses_data {
            store.expire(&resource);
        }
        match rng.below(3) {
            0 => store.fail(Some(leasehold::Error::unavailable("the store is loading"))),
            _ => store.freeze(),
        }
        sleep(Duration::from_millis(rng.below(400))).await;
        store.fail(None);
        store.thaw();
    }
}

#[test]
fn queues_stay_safe_and_live_under_store_faults() {
    run_with_faults(false);
}

#[test]
fn queues_stay_live_when_store_loses_holders() {
    run_with_faults(true);
}

fn run_with_faults(loses_data: bool) {
    let seed = std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(7);
    run_test(async move {
        let store = MemoryStore::new();
        let attempts = Arc::new(Attempts::default());
        let resource = Arc::new(Resource::default());
        let mut clients = Vec::new();
        for _ in 0..3 {
            let engine = store.clone();
            let connect =
                |context: leasehold::engine::Context| async move { Ok(engine.engine(context)) };
            let builder = Client::builder().observer(Arc::clone(&attempts) as Arc<dyn Observer>);
            clients.push(builder.connect_with(connect).await.unwrap());
        }
        let stop = Arc::new(AtomicUsize::new(0));
        let mut tasks = Vec::new();
        for task in 0..24u64 {
            let client = clients[task as usize % 3].clone();
            let resource = Arc::clone(&resource);
            let stop = Arc::clone(&stop);
            tasks.push(tokio::spawn(async move {
                let mut rng = Rng(seed * 1_000_003 + task * 7_919 + 1);
                while stop.load(Ordering::SeqCst) == 0 {
                    acquire_randomly(
                        &client,
                        (!loses_data).then_some(&*resource),
                        Rng(rng.below(u64::MAX) | 1),
                    )
                    .await;
                }
            }));
        }
        inject_faults(&store, Rng(seed * 31 + 5), loses_data).await;
        stop.store(1, Ordering::SeqCst);
        for task in tasks {
            timeout(MAX_WAIT, task)
                .await
                .expect("a queue is stuck")
                .unwrap();
        }
        await_empty(&clients[0]).await;
        let count = |count: &AtomicUsize| count.load(Ordering::SeqCst);
        wait_for("outcomes", async || {
            count(&attempts.started) == count(&attempts.ended)
        })
        .await;
        assert!(count(&attempts.started) > 100);
        assert_eq!(
            count(&attempts.unmatched),
            0,
            "an outcome was reported without an attempt"
        );
    });
}

#[test]
fn shutdown_reports_outcome_of_every_attempt() {
    run_test(async {
        let attempts = Arc::new(Attempts::default());
        let builder = Client::builder().observer(Arc::clone(&attempts) as Arc<dyn Observer>);
        let one = builder.connect("memory:seen_by_a_shutdown").await.unwrap();
        let first = lock(&one);
        let second = lock(&one).ttl(Duration::from_secs(9));
        let held = first.acquire().await.unwrap();
        let waiters: Vec<_> = join_all(
            [&first, &first, &second, &second].map(|lock| enqueue_timeout(lock.clone(), MAX_WAIT)),
        )
        .await;

        one.shutdown().await;

        for waiter in waiters {
            let error = timeout(MAX_WAIT, waiter)
                .await
                .unwrap()
                .unwrap()
                .unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unavailable);
        }
        assert_eq!(
            first.acquire().await.unwrap_err().kind(),
            ErrorKind::Unavailable
        );

        drop(held);
        let count = |count: &AtomicUsize| count.load(Ordering::SeqCst);
        wait_for("all outcomes", async || count(&attempts.ended) == 5).await;
        assert_eq!(
            (count(&attempts.started), count(&attempts.unmatched)),
            (5, 0)
        );
    });
}

/// Records the events that end a hold, and whether each reports a release latency.
#[derive(Default)]
struct HoldEndings(std::sync::Mutex<Vec<(&'static str, bool)>>);

impl Observer for HoldEndings {
    fn on_event(&self, event: &LockEvent) {
        let label = match event.kind() {
            EventKind::Released(_) => "released",
            EventKind::Lost(_) => "lost",
            EventKind::LetGo(_) => "after loss",
            _ => return,
        };
        self.0
            .lock()
            .unwrap()
            .push((label, event.release_latency().is_some()));
    }
}

#[test]
fn only_release_in_store_reports_latency() {
    run_test(async {
        let endings = Arc::new(HoldEndings::default());
        let observer = Arc::clone(&endings) as Arc<dyn Observer>;
        let url = "memory:ends_of_holds";
        let one = Client::builder()
            .observer(observer)
            .connect(url)
            .await
            .unwrap();

        // After a stall of 50 ms the tenure is over, and the lock passes through the store instead.
        let mut expected = Vec::new();
        let mut was_handed_off = false;
        while !was_handed_off {
            let held = lock(&one).acquire().await.unwrap();
            let claim = held.claim();
            let next = enqueue(lock(&one)).await;
            if expected.is_empty() {
                sleep(Duration::from_millis(60)).await;
            }
            held.release().await.unwrap();

            let next = granted(next).await;
            was_handed_off = next.claim() == claim;
            next.release().await.unwrap();
            expected.extend([("released", !was_handed_off), ("released", true)]);
        }
        assert_eq!(expected[0], ("released", true));

        let fixed = lock(&one)
            .ttl(Duration::from_millis(400))
            .renew(Renewal::Off);
        let lost = fixed.acquire().await.unwrap();
        lost.lost().await;
        drop(lost);

        expected.extend([("lost", false), ("after loss", false)]);
        wait_for("the end of each hold", async || {
            *endings.0.lock().unwrap() == expected
        })
        .await;
    });
}
