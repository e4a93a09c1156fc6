//! Stress tests: tasks join and leave local queues while the store hangs, fails and loses data.

use super::*;

/// Runs threads that join the queue briefly, so that the last one often leaves while another joins.
/// `check` gets the result of each acquire after a few polls, if there is one.
fn coming_and_going(one: &Client, visit: impl Fn(Option<Result<Guard, leasehold::Error>>) + Sync) {
    std::thread::scope(|scope| {
        for thread in 0..4u32 {
            let (lock, visit) = (lock(one), &visit);
            scope.spawn(move || {
                for round in 0..60_000u32 {
                    let mut acquire = Box::pin(lock.acquire());
                    let looks = (round * 7 + thread * 3) % 40;
                    let answer = (0..=looks).find_map(|_| {
                        std::hint::spin_loop();
                        (&mut acquire).now_or_never()
                    });
                    drop(acquire);
                    visit(answer);
                }
            });
        }
    });
}

#[test]
fn whoever_comes_as_the_last_in_line_leaves_is_not_refused() {
    play(async {
        let url = "memory:join_as_last_leaves";
        let (one, other) = (client(url).await, client(url).await);
        let held = lock(&other).acquire().await.unwrap();
        let line = one.clone();
        let visits = tokio::task::spawn_blocking(move || {
            coming_and_going(&line, |answer| {
                assert!(answer.is_none(), "the lock is held: {answer:?}")
            });
        });
        visits.await.unwrap();
        waiters(&other, 0).await;
        held.release().await.unwrap();
        nothing_left(&other).await;
    });
}

#[test]
fn a_hold_that_was_told_is_not_withdrawn_with_the_last_in_line() {
    play(async {
        let one = client("memory:delivered_grant").await;
        let line = one.clone();
        let visits = tokio::task::spawn_blocking(move || {
            coming_and_going(&line, |answer| {
                let Some(guard) = answer else { return };
                let guard = guard.unwrap();
                (0..3).for_each(|_| std::thread::yield_now());
                assert_eq!(guard.state(), GuardState::Held);
            });
        });
        visits.await.unwrap();
        nothing_left(&one).await;
    });
}

/// A xorshift generator, so that a seed reproduces a run.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 20) % sides
    }
}

#[derive(Default)]
struct Attempts {
    begun: AtomicUsize,
    ended: AtomicUsize,
    /// Outcomes without a start. Counted, since a panic in an observer does not fail the test.
    early: AtomicUsize,
}

impl Observer for Attempts {
    fn saw(&self, event: &Observed) {
        match &event.what {
            What::Attempt => self.begun.fetch_add(1, Ordering::SeqCst),
            What::Granted(_) | What::Failed(_) => {
                let ended = self.ended.fetch_add(1, Ordering::SeqCst) + 1;
                self.early.fetch_add(
                    usize::from(ended > self.begun.load(Ordering::SeqCst)),
                    Ordering::SeqCst,
                )
            }
            _ => 0,
        };
    }
}

/// Acquires and uses the lock with random options, or gives up while waiting.
async fn visit(client: &Client, resource: Option<&Resource>, mut dice: Dice) {
    let policies = [
        lock(client).ttl(Duration::from_millis(400)),
        lock(client).ttl(Duration::from_millis(500)).renew(Renewal::Off),
        lock(client)
            .ttl(Duration::from_millis(600))
            .full_ttl(true)
            .max_hold(Duration::from_millis(50)),
        lock(client).ttl(Duration::from_millis(700)).min_hold(Duration::from_millis(2)),
    ];
    let lock = &policies[dice.roll(8).saturating_sub(4) as usize];
    let guard = match dice.roll(4) {
        0 => timeout(Duration::from_micros(dice.roll(30_000)), lock.acquire())
            .await
            .ok()
            .map(|got| got.unwrap()),
        1 => lock.acquire_timeout(Duration::from_micros(dice.roll(60_000))).await.ok().flatten(),
        _ => Some(lock.acquire().await.unwrap()),
    };
    let Some(guard) = guard else { return };
    if guard.check(Duration::from_millis(50)).is_ok()
        && let Some(resource) = resource
    {
        resource.used_under(&guard).await;
    }
    if dice.roll(10) == 0 {
        sleep(Duration::from_millis(dice.roll(500))).await;
    }
    if dice.roll(2) == 0 {
        let _ = guard.release().await;
    }
}

/// Freezes and fails the store at random times. With `loses_data`, it also loses its holders.
async fn trouble(store: &MemoryStore, mut dice: Dice, forgetful: bool) {
    let resource = ResourceName::new("a").unwrap();
    for _ in 0..15 {
        sleep(Duration::from_millis(dice.roll(150))).await;
        if forgetful {
            store.expire(&resource);
        }
        match dice.roll(3) {
            0 => store.fail(Some(leasehold::Error::unavailable("the store is loading"))),
            _ => store.freeze(),
        }
        sleep(Duration::from_millis(dice.roll(400))).await;
        store.fail(None);
        store.thaw();
    }
}

#[test]
fn in_trouble_no_two_hold_and_tokens_rise_and_no_line_is_forgotten() {
    a_run_in_trouble(false);
}

#[test]
fn a_store_that_forgets_who_holds_forgets_no_line() {
    a_run_in_trouble(true);
}

fn a_run_in_trouble(forgetful: bool) {
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(7);
    play(async move {
        let (store, attempts, resource) =
            (MemoryStore::new(), Arc::new(Attempts::default()), Arc::new(Resource::default()));
        let mut clients = Vec::new();
        for _ in 0..3 {
            let engine = store.clone();
            let connect =
                |context: leasehold::engine::Context| async move { Ok(engine.engine(context)) };
            let builder = Client::builder().observer(Arc::clone(&attempts) as Arc<dyn Observer>);
            clients.push(builder.connect_with(connect).await.unwrap());
        }
        let over = Arc::new(AtomicUsize::new(0));
        let mut tasks = Vec::new();
        for task in 0..24u64 {
            let (client, resource, over) =
                (clients[task as usize % 3].clone(), Arc::clone(&resource), Arc::clone(&over));
            tasks.push(tokio::spawn(async move {
                let mut dice = Dice(seed * 1_000_003 + task * 7_919 + 1);
                while over.load(Ordering::SeqCst) == 0 {
                    visit(
                        &client,
                        (!forgetful).then_some(&*resource),
                        Dice(dice.roll(u64::MAX) | 1),
                    )
                    .await;
                }
            }));
        }
        trouble(&store, Dice(seed * 31 + 5), forgetful).await;
        over.store(1, Ordering::SeqCst);
        for task in tasks {
            timeout(SOON, task).await.expect("a queue is stuck").unwrap();
        }
        nothing_left(&clients[0]).await;
        let count = |count: &AtomicUsize| count.load(Ordering::SeqCst);
        until("outcomes", async || count(&attempts.begun) == count(&attempts.ended)).await;
        assert!(count(&attempts.begun) > 100);
        assert_eq!(count(&attempts.early), 0, "an outcome was reported without an attempt");
    });
}

#[test]
fn every_attempt_is_seen_to_its_end_by_a_shutdown_too() {
    play(async {
        let attempts = Arc::new(Attempts::default());
        let builder = Client::builder().observer(Arc::clone(&attempts) as Arc<dyn Observer>);
        let one = builder.connect("memory:seen_by_a_shutdown").await.unwrap();
        let (first, second) = (lock(&one), lock(&one).ttl(Duration::from_secs(9)));
        let held = first.acquire().await.unwrap();
        let waits: Vec<_> =
            join_all([&first, &first, &second, &second].map(|lock| impatient(lock.clone(), SOON)))
                .await;
        one.shutdown().await;
        for wait in waits {
            let error = timeout(SOON, wait).await.unwrap().unwrap().unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unavailable);
        }
        assert_eq!(first.acquire().await.unwrap_err().kind(), ErrorKind::Unavailable);
        drop(held);
        let count = |count: &AtomicUsize| count.load(Ordering::SeqCst);
        until("all outcomes", async || count(&attempts.ended) == 5).await;
        assert_eq!((count(&attempts.begun), count(&attempts.early)), (5, 0));
    });
}

/// Records the events that end a hold, and whether each reports a release latency.
#[derive(Default)]
struct Ends(std::sync::Mutex<Vec<(String, bool)>>);

impl Observer for Ends {
    fn saw(&self, event: &Observed) {
        let what = match &event.what {
            What::Released(_) => "released",
            What::Lost(_) => "lost",
            What::LetGo(_) => "after loss",
            _ => return,
        };
        self.0.lock().unwrap().push((what.into(), event.took.is_some()));
    }
}

#[test]
fn only_a_release_that_the_store_answers_takes_time() {
    play(async {
        let ends = Arc::new(Ends::default());
        let observer = Arc::clone(&ends) as Arc<dyn Observer>;
        let url = "memory:ends_of_holds";
        let one = Client::builder().observer(observer).connect(url).await.unwrap();
        let held = lock(&one).acquire().await.unwrap();
        let next = in_line(lock(&one)).await;
        held.release().await.unwrap();
        got(next).await.release().await.unwrap();
        let fixed = lock(&one).ttl(Duration::from_millis(400)).renew(Renewal::Off);
        let lost = fixed.acquire().await.unwrap();
        lost.lost().await;
        drop(lost);
        let expected =
            [("released", false), ("released", true), ("lost", false), ("after loss", false)];
        let expected = expected.map(|(what, took)| (what.to_owned(), took));
        until("the end of each hold", async || *ends.0.lock().unwrap() == expected).await;
    });
}
