//! A pool grants any one of its members, each of which is a plain mutex.

use futures_util::future::join_all;
use leasehold::engines::memory::MemoryStore;
use leasehold::{
    Client, ClientBuilder, Error, ErrorKind, EventKind, Guard, LockEvent, LockPool, Observer, Owner,
};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const MAX_WAIT: Duration = Duration::from_secs(30);
const SHORT_WAIT: Duration = Duration::from_millis(100);

async fn connect(store: &MemoryStore) -> Client {
    connect_with(Client::builder(), store).await
}

async fn connect_with(builder: ClientBuilder, store: &MemoryStore) -> Client {
    let open = async |context| Ok(store.engine(context));
    builder.connect_with(open).await.unwrap()
}

async fn take_all(pool: &LockPool) -> Vec<Guard> {
    let mut guards = Vec::new();
    while let Some(guard) = pool.try_acquire().await.unwrap() {
        guards.push(guard);
    }
    guards
}

/// Returns once the waiter is in the queue, since the store in memory replies at once.
async fn start_waiter(pool: LockPool) -> JoinHandle<Result<Guard, Error>> {
    let waiter = tokio::spawn(async move { pool.acquire().await });
    sleep(SHORT_WAIT).await;
    waiter
}

async fn result_of(waiter: JoinHandle<Result<Guard, Error>>) -> Result<Guard, Error> {
    timeout(MAX_WAIT, waiter).await.unwrap().unwrap()
}

#[derive(Default)]
struct EventLog(Mutex<Vec<LockEvent>>);

impl Observer for EventLog {
    fn on_event(&self, event: &LockEvent) {
        self.0.lock().unwrap().push(event.clone());
    }

    fn is_inline(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn member_is_the_plain_mutex_of_its_full_name() {
    let client = connect(&MemoryStore::new()).await;
    let same_name = client.mutex("a:b").unwrap().acquire().await.unwrap();
    let _out_of_service = client.mutex("a:b:0").unwrap().acquire().await.unwrap();
    let pool = client.pool("a:b", ["0", "x:1", "x:1"]).unwrap();

    let guard = pool.acquire().await.unwrap();

    assert_eq!(guard.member(), Some("x:1"));
    assert_eq!(guard.resource().as_str(), "a:b:x:1");
    assert_eq!(same_name.member(), None);
    let mutex = client.mutex("a:b:x:1").unwrap();
    assert!(mutex.try_acquire().await.unwrap().is_none());
    assert!(pool.try_acquire().await.unwrap().is_none());
}

#[tokio::test]
async fn second_acquire_of_an_owner_takes_a_second_member() {
    let client = connect(&MemoryStore::new()).await;
    let pool = client.pool("gpu", 0..40).unwrap();
    let pool = pool.with(|lock| lock.owner(Owner::new()));

    let mut guards = Vec::new();
    for _ in 0..40 {
        guards.push(pool.try_acquire().await.unwrap().unwrap());
    }

    let members: BTreeSet<_> = guards.iter().map(Guard::member).collect();
    assert_eq!(members.len(), 40);
    assert!(pool.try_acquire().await.unwrap().is_none());
}

#[tokio::test]
async fn invalid_lists_are_rejected_at_once() {
    let client = connect(&MemoryStore::new()).await;

    for (result, cause) in [
        (client.pool("gpu", 0..0), "at least one member"),
        (client.pool("gpu", 0..4097), "at most 4096"),
        (client.pool("gpu", 0_u64..), "at most 4096"),
        (client.pool("gpu", ["a", ""]), "cannot be empty"),
        (client.pool("", ["a"]), "cannot be empty"),
        (client.pool("gpu", ["x".repeat(509)]), "at most 512 bytes"),
    ] {
        let error = result.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains(cause), "{error}");
    }
    assert!(client.pool("gpu", (0..4096).chain(0..4096)).is_ok());
    assert!(client.pool("gpu", ["x".repeat(508)]).is_ok());
}

#[tokio::test]
async fn invalid_option_is_rejected_before_the_queue() {
    let client = connect(&MemoryStore::new()).await;
    let pool = client.pool("gpu", [0]).unwrap();
    let _held = take_all(&pool).await;
    let _first = start_waiter(pool.clone()).await;

    let invalid = start_waiter(pool.with(|lock| lock.ttl(Duration::ZERO))).await;

    let error = result_of(invalid).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Config);
}

#[tokio::test]
async fn waiters_with_equal_lists_are_served_in_order() {
    let store = MemoryStore::new();
    let mut held = take_all(&connect(&store).await.pool("gpu", 0..2).unwrap()).await;
    let mut waiters = Vec::new();
    for members in [vec![0, 1], vec![1, 0], vec![1, 0, 1], vec![0, 1]] {
        let pool = connect(&store).await.pool("gpu", members).unwrap();
        waiters.push(start_waiter(pool).await);
    }

    // Only one member circulates, so a waiter that overtakes another blocks it.
    drop(held.pop());

    for waiter in waiters {
        result_of(waiter).await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn waiter_does_not_block_a_different_list() {
    let client = connect(&MemoryStore::new()).await;
    let old = client.pool("gpu", [0]).unwrap();
    let _held = take_all(&old).await;
    let _blocked = start_waiter(old).await;

    let new = start_waiter(client.pool("gpu", [0, 1]).unwrap()).await;

    assert_eq!(result_of(new).await.unwrap().member(), Some("1"));
}

#[tokio::test]
async fn cooldown_applies_to_member_and_not_to_queue() {
    let client = connect(&MemoryStore::new()).await;
    let pool = client.pool("gpu", 0..2).unwrap();
    let pool = pool.with(|lock| lock.min_hold(MAX_WAIT * 10));

    for _ in 0..2 {
        let waiter = start_waiter(pool.clone()).await;
        result_of(waiter).await.unwrap().release().await.unwrap();
    }

    assert!(pool.try_acquire().await.unwrap().is_none());
}

#[tokio::test]
async fn timeout_and_cancellation_leave_nothing_behind() {
    let store = MemoryStore::new();
    let pool = connect(&store).await.pool("gpu", 0..2).unwrap();
    let held = take_all(&pool).await;
    let other = connect(&store).await.pool("gpu", 0..2).unwrap();
    let other = other.with(|lock| lock.min_hold(MAX_WAIT * 10).lock_delay(MAX_WAIT * 10));

    assert!(other.acquire_timeout(SHORT_WAIT).await.unwrap().is_none());
    assert!(timeout(SHORT_WAIT, other.acquire()).await.is_err());
    drop(held);

    let first = result_of(start_waiter(pool.clone()).await).await.unwrap();
    let second = result_of(start_waiter(pool).await).await.unwrap();
    assert_ne!(first.member(), second.member());
}

#[tokio::test]
async fn outage_is_unavailable_and_a_waiter_outlasts_it() {
    let store = MemoryStore::new();
    let pool = connect(&store).await.pool("gpu", 0..2).unwrap();
    let held = take_all(&pool).await;
    let first = start_waiter(pool.clone()).await;
    let other = connect(&store).await.pool("gpu", 0..2).unwrap();

    store.fail(Some(Error::unavailable("the store is down")));
    let second = start_waiter(other.clone()).await;
    let third = connect(&store).await.pool("gpu", 0..2).unwrap();
    let timed_out = third.acquire_timeout(SHORT_WAIT).await.unwrap_err();
    let refused = third.try_acquire().await.unwrap_err();
    store.fail(None);
    drop(held);

    assert_eq!(timed_out.kind(), ErrorKind::Unavailable);
    assert_eq!(timed_out.resource(), Some(pool.name()));
    assert_eq!(refused.kind(), ErrorKind::Unavailable);
    let _first = result_of(first).await.unwrap();
    let _second = result_of(second).await.unwrap();
}

#[tokio::test]
async fn outage_during_the_rounds_is_not_busy() {
    let store = MemoryStore::new();
    let pool = connect(&store).await.pool("gpu", 0..2).unwrap();
    let _held = take_all(&pool).await;
    let outage = async { store.fail(Some(Error::unavailable("the store is down"))) };

    let (result, ()) = tokio::join!(biased; pool.acquire_timeout(SHORT_WAIT * 5), outage);

    assert_eq!(result.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn silent_store_costs_no_timeout_per_member() {
    let store = MemoryStore::new();
    let pool = connect(&store).await.pool("gpu", 0..4096).unwrap();
    let pool = pool.with(|lock| lock.ttl(Duration::from_secs(1)));
    store.freeze();

    let result = timeout(MAX_WAIT, pool.try_acquire()).await.unwrap();

    assert_eq!(result.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn shutdown_and_permanent_error_end_the_wait() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let _held = take_all(&client.pool("gpu", [0]).unwrap()).await;
    let leaving = connect(&store).await;

    let waiter = start_waiter(leaving.pool("gpu", [0]).unwrap()).await;
    leaving.shutdown().await;
    let error = result_of(waiter).await.unwrap_err();
    assert!(error.to_string().contains("shut down"), "{error}");

    let waiter = start_waiter(client.pool("gpu", [0]).unwrap()).await;
    store.fail(Some(Error::permission("denied")));
    let error = result_of(waiter).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Permission);
}

#[tokio::test]
async fn waiter_behind_a_stuck_one_gets_a_last_round() {
    let client = connect(&MemoryStore::new()).await;
    let pool = client.pool("gpu", 0..4).unwrap();
    let mut held = take_all(&pool).await;
    // Nothing polls this waiter again, so it keeps its turn.
    let mut stuck = Box::pin(pool.acquire());
    assert!(timeout(SHORT_WAIT, &mut stuck).await.is_err());
    held.truncate(2);

    let started = Instant::now();
    let waited = pool.acquire_timeout(SHORT_WAIT).await.unwrap();

    assert!(waited.is_some() && started.elapsed() >= SHORT_WAIT);
    assert!(pool.try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn member_that_is_freed_in_the_last_pause_is_granted() {
    let store = MemoryStore::new();
    let pool = connect(&store).await.pool("gpu", 0..4).unwrap();
    let mut guards = take_all(&pool).await;
    let timeout = Duration::from_secs(5);

    let release = async {
        tokio::time::sleep(timeout - Duration::from_millis(20)).await;
        drop(guards.pop());
    };
    // The release is polled first, so that it precedes the last round also after a stall.
    let ((), granted) = tokio::join!(biased; release, pool.acquire_timeout(timeout));

    assert!(granted.unwrap().is_some());
}

#[tokio::test]
async fn last_round_tries_at_most_sixteen_members() {
    let client = connect(&MemoryStore::new()).await;
    let pool = client.pool("gpu", 0..1024).unwrap();
    let mut held = Vec::new();
    for member in 0..1024 {
        let lock = client.mutex(format!("gpu:{member}")).unwrap();
        held.push(lock.acquire().await.unwrap());
    }
    let mut stuck = Box::pin(pool.acquire());
    assert!(timeout(SHORT_WAIT, &mut stuck).await.is_err());
    drop(held.pop());

    // Each has one chance in 64 to find the free member, whereas a full round always would.
    let mut found = 0;
    for _ in 0..10 {
        let result = pool.acquire_timeout(Duration::from_millis(10)).await;
        found += usize::from(result.unwrap().is_some());
    }

    assert!(found < 7, "{found}");
    assert!(pool.try_acquire().await.unwrap().is_some());
}

#[tokio::test]
async fn waiters_are_listed_in_order_under_the_name_of_their_pool() {
    let store = MemoryStore::new();
    let client = connect_with(Client::builder().label("web".to_owned()), &store).await;
    let pool = client.pool("gpu", 0..2).unwrap();
    let _held = take_all(&pool).await;

    let _first = start_waiter(pool.clone().with(|lock| lock.label("job 1"))).await;
    let _second = start_waiter(pool.clone()).await;
    let pair = pool.several(2).unwrap();
    let _third = tokio::spawn(async move { pair.acquire().await });
    let _other_list = start_waiter(client.pool("gpu", [1]).unwrap()).await;
    let locks = client.list().await.unwrap();

    let names: Vec<_> = locks.iter().map(|lock| lock.resource.as_str()).collect();
    assert_eq!(names, ["gpu", "gpu:0", "gpu:1"]);
    assert_eq!((locks[0].pool_size, locks[0].holders.len()), (Some(2), 0));
    let waiters = locks[0].waiters.iter().map(|waiter| {
        let label = waiter.client_info().unwrap().label.as_deref();
        (label.unwrap(), waiter.permits.unwrap())
    });
    let waiters: Vec<_> = waiters.collect();
    let same_list = [("job 1", 1), ("web", 1), ("web", 2)];
    assert!(waiters.windows(3).any(|three| three == same_list));
    assert_eq!(waiters.len(), 4);
}

#[tokio::test]
async fn observers_see_waits_and_timeouts_but_no_busy_member() {
    let store = MemoryStore::new();
    let held = take_all(&connect(&store).await.pool("gpu", [0]).unwrap()).await;
    let log = Arc::new(EventLog::default());
    let client = connect_with(Client::builder().observer(log.clone()), &store).await;
    let pool = client.pool("gpu", [0]).unwrap();

    assert!(pool.try_acquire().await.unwrap().is_none());
    assert!(pool.acquire_timeout(SHORT_WAIT).await.unwrap().is_none());
    assert!(timeout(SHORT_WAIT, pool.acquire()).await.is_err());
    let waiter = start_waiter(pool).await;
    drop(held);
    let _guard = result_of(waiter).await.unwrap();

    let events = log.0.lock().unwrap();
    let describe = |event: &LockEvent| match event.kind() {
        EventKind::Granted(_) => format!("{} Granted", event.resource),
        kind => format!("{} {kind:?}", event.resource),
    };
    let failed = |cause| {
        format!("gpu PoolWaitStarted, gpu PoolWaitEnded, gpu Attempt, gpu Failed({cause}), ")
    };
    assert_eq!(
        Vec::from_iter(events.iter().map(describe)).join(", "),
        ["Held", "TimedOut", "Cancelled"].map(failed).concat()
            + "gpu PoolWaitStarted, gpu:0 Attempt, gpu:0 Granted, gpu PoolWaitEnded"
    );
    assert!(events[7].elapsed() >= SHORT_WAIT);
    assert!(events[14].elapsed() >= SHORT_WAIT / 2);
}

#[tokio::test]
async fn member_with_an_invisible_end_is_rejected() {
    let client = connect(&MemoryStore::new()).await;

    for member in [" 1", "1 ", "1\u{a0}", "\u{feff}1", "1\u{200b}", "1\u{3000}"] {
        let error = client.pool("gpu", ["0", member]).unwrap_err();

        assert!(error.to_string().contains("trim it"), "{error}");
    }
    let valid = ["a b", "❤\u{fe0f}", "ന്\u{200d}", "ก\u{200b}ข"];
    assert_eq!(take_all(&client.pool("gpu", valid).unwrap()).await.len(), 4);
}

#[tokio::test]
async fn several_members_are_granted_together_or_not_at_all() {
    let client = connect(&MemoryStore::new()).await;
    let hour = Duration::from_hours(1);
    let pool = client.pool("gpu", 0..3).unwrap();
    let pair = pool
        .clone()
        .with(|lock| lock.min_hold(hour))
        .several(2)
        .unwrap();
    let mut held = take_all(&pool).await;
    let mut freed = vec![held.pop().unwrap().member().unwrap().to_owned()];

    assert!(pair.try_acquire().await.unwrap().is_none());
    assert!(pair.acquire_timeout(SHORT_WAIT).await.unwrap().is_none());
    let waiter = tokio::spawn(async move { pair.acquire().await });
    sleep(SHORT_WAIT).await;
    // The free member is neither kept nor in a cooldown.
    let free = client.mutex(format!("gpu:{}", freed[0])).unwrap();
    drop(free.acquire_timeout(MAX_WAIT).await.unwrap().unwrap());
    freed.push(held.pop().unwrap().member().unwrap().to_owned());

    let guards = timeout(MAX_WAIT, waiter).await.unwrap().unwrap().unwrap();
    freed.sort();
    assert_eq!(guards.members(), freed);
    for count in [0, 4] {
        assert_eq!(pool.several(count).unwrap_err().kind(), ErrorKind::Config);
    }
}

#[tokio::test]
async fn jobs_that_need_several_members_do_not_deadlock() {
    let store = MemoryStore::new();
    let in_use = Mutex::new(BTreeSet::new());
    let job = async |count| {
        let client = connect(&store).await;
        let members = client.pool("gpu", 0..4).unwrap().several(count).unwrap();
        let work = async |guards: leasehold::GuardSet| {
            let names: Vec<String> = guards.members().into_iter().map(String::from).collect();
            assert_eq!(names.len(), count);
            assert!(
                names
                    .iter()
                    .all(|name| in_use.lock().unwrap().insert(name.clone()))
            );
            sleep(Duration::from_millis(10)).await;
            in_use.lock().unwrap().retain(|name| !names.contains(name));
            Ok::<_, Error>(())
        };
        members.using(MAX_WAIT, work).await.unwrap();
    };

    join_all([2, 2, 3, 1, 2, 4, 2, 3].map(job)).await;
}

/// Other tasks wait for single members with `patience`, again and again.
async fn assert_gets_most_of_a_busy_pool(size: usize, patience: Duration) {
    let store = MemoryStore::new();
    let pool = connect(&store).await.pool("gpu", 0..size).unwrap();
    let load = join_all((0..size as u64 * 2).map(async |number| {
        loop {
            if let Some(_guard) = pool.acquire_timeout(patience).await.unwrap() {
                sleep(Duration::from_millis(200 + number)).await;
            }
        }
    }));
    let count = size * 3 / 4;
    let most = connect(&store).await.pool("gpu", 0..size).unwrap();
    let waiter = async {
        sleep(SHORT_WAIT).await;
        most.several(count).unwrap().acquire_timeout(MAX_WAIT).await
    };

    tokio::select! {
        _ = load => unreachable!("the load is endless"),
        guards = waiter => assert_eq!(guards.unwrap().unwrap().members().len(), count),
    }
}

#[tokio::test]
async fn newcomers_do_not_starve_a_waiter_for_24_of_32_members() {
    assert_gets_most_of_a_busy_pool(32, MAX_WAIT).await;
}

#[tokio::test]
async fn last_rounds_do_not_starve_a_waiter_for_several_members() {
    for size in [8, 32] {
        assert_gets_most_of_a_busy_pool(size, Duration::from_millis(30)).await;
    }
}

#[tokio::test]
async fn waiter_of_a_large_pool_takes_a_free_member_without_a_turn() {
    let store = MemoryStore::new();
    let client = connect(&store).await;
    let pool = client.pool("id", 0..32).unwrap();
    let held = take_all(&pool).await;
    // This waiter gets the turn, and is then no longer polled.
    let mut stuck = Box::pin(pool.acquire());
    assert!(timeout(SHORT_WAIT * 5, &mut stuck).await.is_err());
    drop(held);

    let granted = timeout(
        MAX_WAIT,
        connect(&store).await.pool("id", 0..32).unwrap().acquire(),
    )
    .await;

    assert!(granted.unwrap().is_ok());
}

#[tokio::test]
async fn using_releases_and_names_a_busy_pool_with_its_size() {
    let client = connect(&MemoryStore::new()).await;
    let pool = client.pool("gpu", [0, 1, 1]).unwrap();
    let work = async |guard: Guard| Ok::<_, Error>(guard.member().unwrap().to_owned());

    let member = pool.using(None, work).await.unwrap();
    let held = take_all(&pool).await;
    let error = pool.using(SHORT_WAIT, work).await.unwrap_err();

    assert!(["0", "1"].contains(&member.as_str()));
    assert_eq!(held.len(), 2);
    assert_eq!(error.kind(), ErrorKind::Busy);
    assert_eq!(
        error.to_string(),
        "no member of the pool (size 2) was found free (resource \"gpu\")"
    );
}

#[test]
fn blocking_pool_needs_no_runtime() {
    let client = leasehold::blocking::Client::connect("memory:blocking-pool").unwrap();
    let pool = client.pool("gpu", 0..2).unwrap();
    let pool = pool.with(|lock| lock.ttl(MAX_WAIT * 10));
    let first = pool.acquire().unwrap();

    let result = pool.using(MAX_WAIT, |second| {
        assert_ne!(first.member(), second.member());
        assert!(second.remaining() > MAX_WAIT);
        pool.acquire_timeout(SHORT_WAIT)
    });

    assert!(result.unwrap().is_none());
    assert!(pool.try_acquire().unwrap().is_some());
}

#[cfg(feature = "_servers")]
mod on_redis {
    use super::*;
    use crate::support::redis::RedisServer;
    use leasehold_testkit::proxy::Proxy;

    /// A pool, and a proxy that counts its round trips. Another client holds the members `taken`.
    struct Fixture {
        pool: LockPool,
        proxy: Proxy,
        _held: leasehold::GuardSet,
        server: RedisServer,
    }

    async fn start(size: usize, taken: usize) -> Fixture {
        let server = RedisServer::start();
        let proxy = Proxy::for_port(server.port());
        let holder = Client::connect(&server.url()).await.unwrap();
        let names = (0..taken).map(|member| format!("gpu:{member}"));
        let client = Client::connect(&proxy.url()).await.unwrap();
        // This opens the client's connections.
        drop(client.mutex("warm-up").unwrap().acquire().await.unwrap());

        Fixture {
            pool: client.pool("gpu", 0..size).unwrap(),
            proxy,
            _held: holder.lock_all(names).unwrap().acquire().await.unwrap(),
            server,
        }
    }

    #[tokio::test]
    async fn mostly_free_pool_takes_few_requests() {
        let Fixture { pool, proxy, .. } = &start(4096, 50).await;

        // A start within the taken members is rare, so the best of three shows the usual cost.
        let mut costs = Vec::new();
        for _ in 0..3 {
            let before = proxy.round_trips();
            let _guard = pool.acquire().await.unwrap();
            costs.push(proxy.round_trips() - before);
        }

        assert!(costs.iter().any(|cost| *cost <= 8), "{costs:?}");
    }

    #[tokio::test]
    async fn busy_member_costs_one_round_trip() {
        let Fixture { pool, proxy, .. } = &start(200, 200).await;
        let before = proxy.round_trips();

        assert!(pool.try_acquire().await.unwrap().is_none());

        let cost = proxy.round_trips() - before;
        assert!(cost < 300, "{cost}");
    }

    #[tokio::test]
    async fn full_pool_is_polled_at_most_200_times_a_second() {
        let Fixture { pool, proxy, .. } = &start(100, 100).await;
        let before = proxy.round_trips();
        let _waiter = start_waiter(pool.clone()).await;
        // Each attempt of the first round takes up to two requests, and the queue takes some.
        let first_rounds = async {
            while proxy.round_trips() < before + 210 {
                sleep(SHORT_WAIT).await;
            }
        };
        timeout(MAX_WAIT, first_rounds).await.unwrap();

        let started = Instant::now();
        let before = proxy.round_trips();
        sleep(Duration::from_secs(2)).await;

        let requests = proxy.round_trips() - before;
        let limit = 200.0 * started.elapsed().as_secs_f64();
        assert!(requests as f64 <= limit, "{requests}");
    }

    #[tokio::test]
    async fn queue_has_a_stable_name_and_its_loss_is_no_error() {
        let Fixture { pool, server, .. } = &start(2, 2).await;
        let waiter = start_waiter(pool.clone().with(|lock| lock.ttl(MAX_WAIT * 10))).await;
        let queue = "leasehold:\u{1}{notice}:pool:13aeec9e56492a66";
        let queue_ttl = || server.query::<i64>(&["PTTL", queue]);
        let started = Instant::now();
        while queue_ttl() < 0 {
            assert!(started.elapsed() < MAX_WAIT, "{:?}", server.keys());
            sleep(SHORT_WAIT).await;
        }
        assert!(queue_ttl() <= 10_000);

        // The next renewal, after a third of the TTL, finds the queue lost.
        server.query::<i64>(&["DEL", queue]);
        sleep(Duration::from_secs(4)).await;
        server.query::<i64>(&["DEL", "leasehold:gpu:1"]);

        assert_eq!(result_of(waiter).await.unwrap().member(), Some("1"));
    }
}
