//! Work that is tied to a hold: `using`, and the token that is cancelled when the hold ends.

use futures_util::FutureExt;
use leasehold::engines::memory::MemoryStore;
use leasehold::{
    Client, Error, ErrorKind, EventKind, Guard, Lock, LockEvent, Observer, Owner, Renewal,
};
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

const MAX_WAIT: Duration = Duration::from_secs(20);

async fn connect(store: &MemoryStore) -> Client {
    let store = store.clone();
    let engine = |context| async move { Ok(store.engine(context)) };
    Client::builder().connect_with(engine).await.unwrap()
}

async fn mutex_in(store: &MemoryStore) -> Lock {
    connect(store).await.mutex("a").unwrap()
}

async fn is_free(lock: &Lock) -> bool {
    lock.try_acquire().await.unwrap().is_some()
}

#[tokio::test]
async fn busy_lock_is_an_error_and_skips_the_work() {
    let lock = mutex_in(&MemoryStore::new()).await;
    let _holder = lock.acquire().await.unwrap();

    let result: Result<(), Error> = lock
        .using(Duration::from_millis(10), async |_| panic!("the work ran"))
        .await;

    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Busy);
    assert_eq!(error.resource(), Some(lock.resource()));
}

#[tokio::test]
async fn lock_stays_held_if_the_work_drops_its_guard() {
    let lock = mutex_in(&MemoryStore::new()).await;

    let rival = lock.using(None, |_| lock.try_acquire()).await.unwrap();

    assert!(rival.is_none());
    assert!(is_free(&lock).await);
}

#[tokio::test]
async fn loss_is_an_error_but_does_not_cancel_the_work() {
    let lock = mutex_in(&MemoryStore::new()).await;
    let lock = lock.ttl(Duration::from_secs(4)).renew(Renewal::Off);
    let mut has_finished = false;

    let work = async |guard: Guard| {
        timeout(MAX_WAIT, guard.end_token().cancelled())
            .await
            .unwrap();
        tokio::task::yield_now().await;
        has_finished = true;
        Ok(())
    };
    let result: Result<(), Error> = lock.using(None, work).await;

    assert_eq!(result.unwrap_err().kind(), ErrorKind::Lost);
    assert!(has_finished);
}

#[tokio::test]
async fn loss_at_the_release_replaces_only_a_success() {
    let store = MemoryStore::new();
    let locks = connect(&store).await.lock_all(["a", "b"]).unwrap();

    for (of_work, expected) in [
        (Ok(()), ErrorKind::Lost),
        (Err(Error::config("own")), ErrorKind::Config),
    ] {
        let result = locks.using(None, async |guards| {
            store.expire(guards.guards()[1].resource());
            of_work
        });

        assert_eq!(result.await.unwrap_err().kind(), expected);
    }
}

#[tokio::test]
async fn outage_at_the_release_is_no_error() {
    let store = MemoryStore::new();
    let lock = mutex_in(&store).await;

    let result = lock.using(None, async |_| {
        store.fail(Some(Error::unavailable("down")));
        Ok::<_, Error>(7)
    });

    assert_eq!(result.await, Ok(7));
}

/// Ends an outage as if the store had executed the release, and only its reply was lost.
struct LostReply(MemoryStore);

impl Observer for LostReply {
    fn on_event(&self, event: &LockEvent) {
        if matches!(event.kind(), EventKind::RequestFailed(_)) {
            self.0.expire(&event.resource);
            self.0.fail(None);
        }
    }
}

#[tokio::test]
async fn retried_release_that_finds_no_lock_is_no_loss() {
    let store = &MemoryStore::new();
    let builder = Client::builder().observer(Arc::new(LostReply(store.clone())));
    let own_store = store.clone();
    let engine = |context| async move { Ok(own_store.engine(context)) };
    let client = builder.connect_with(engine).await.unwrap();
    // Only with a cooldown does the caller wait for a retry.
    let lock = client.mutex("a").unwrap().min_hold(MAX_WAIT);

    let result = lock.using(None, async |_| {
        store.fail(Some(Error::unavailable("no reply")));
        Ok::<_, Error>(7)
    });

    assert_eq!(result.await, Ok(7));
    assert!(is_free(&mutex_in(store).await).await);
}

#[tokio::test]
async fn cancellation_and_panic_release_the_lock() {
    let lock = mutex_in(&MemoryStore::new()).await;

    for panics in [false, true] {
        let (started, end_token) = oneshot::channel();
        let work = async move |guard: Guard| {
            started.send(guard.end_token()).unwrap();
            assert!(!panics, "on purpose");
            pending::<Result<(), Error>>().await
        };
        let own_lock = lock.clone();
        let task = tokio::spawn(async move { own_lock.using(None, work).await });
        let end_token = end_token.await.unwrap();

        task.abort();

        assert_eq!(task.await.unwrap_err().is_panic(), panics);
        assert!(end_token.is_cancelled());
        assert!(is_free(&lock).await);
    }
}

#[tokio::test]
async fn reentrant_scope_leaves_the_outer_hold() {
    let lock = mutex_in(&MemoryStore::new()).await.owner(Owner::new());
    let outer = lock.acquire().await.unwrap();

    let inner = lock.using(None, async |guard| Ok::<_, Error>(guard.end_token()));
    let end_token = inner.await.unwrap();
    assert!(!end_token.is_cancelled());

    drop(outer);
    assert!(end_token.is_cancelled());
}

/// Tries a lock at the moment when it is woken.
struct Rival {
    lock: leasehold::blocking::Lock,
    found_it_held: OnceLock<bool>,
}

impl Wake for Rival {
    fn wake(self: Arc<Self>) {
        self.found_it_held
            .get_or_init(|| self.lock.try_acquire().unwrap().is_none());
    }
}

#[tokio::test]
async fn end_token_is_cancelled_before_the_lock_is_free() {
    for end in ["drop", "release", "shutdown", "detach"] {
        let url = format!("memory:end-by-{end}");
        let client = Client::connect(&url).await.unwrap();
        let guard = client.mutex("a").unwrap().acquire().await.unwrap();
        let other_client = leasehold::blocking::Client::connect(&url).unwrap();
        let rival = Arc::new(Rival {
            lock: other_client.mutex("a").unwrap(),
            found_it_held: OnceLock::new(),
        });
        let waker = Waker::from(Arc::clone(&rival));
        let ended = pin!(guard.end_token().cancelled_owned());
        assert!(ended.poll(&mut Context::from_waker(&waker)).is_pending());

        match end {
            "drop" => drop(guard),
            "release" => assert!(guard.release().await.is_ok()),
            "shutdown" => client.shutdown().await,
            _ => assert!(guard.detach().await.is_ok()),
        }

        assert_eq!(rival.found_it_held.get(), Some(&true), "{end}");
    }
}

#[tokio::test]
async fn hand_off_cancels_only_the_earlier_end_token() {
    let lock = mutex_in(&MemoryStore::new()).await;
    let first = lock.acquire().await.unwrap();
    let end_token = first.end_token();
    let mut second = pin!(lock.acquire());
    assert!(second.as_mut().now_or_never().is_none());

    drop(first);

    assert!(end_token.is_cancelled());
    assert!(!second.await.unwrap().end_token().is_cancelled());
}

#[tokio::test]
async fn end_token_of_an_ended_hold_is_cancelled() {
    let client = connect(&MemoryStore::new()).await;
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();

    client.shutdown().await;

    assert!(guard.end_token().is_cancelled());
}

#[tokio::test]
async fn cancelling_one_end_token_leaves_the_others() {
    let guard = mutex_in(&MemoryStore::new()).await.acquire().await.unwrap();

    guard.end_token().cancel();

    assert!(!guard.end_token().is_cancelled());
}

#[tokio::test]
async fn end_token_of_a_set_follows_each_of_its_holds() {
    let locks = connect(&MemoryStore::new())
        .await
        .lock_all(["a", "b"])
        .unwrap();

    for index in 0..2 {
        let guards = locks.acquire().await.unwrap();
        let kept = guards.guards()[index].clone();
        let tokens = [guards.end_token(), kept.end_token()];

        drop(guards);

        assert_eq!(tokens.map(|token| token.is_cancelled()), [true, false]);
    }
}

#[tokio::test]
async fn resigning_cancels_the_end_token_of_the_term() {
    let election = connect(&MemoryStore::new()).await.election("a").unwrap();
    let mut end_token = None;

    let result = election.run(|term| {
        end_token = Some(term.end_token());
        election.resign();
        pending::<()>()
    });

    assert_eq!(result.await.unwrap_err().kind(), ErrorKind::Lost);
    assert!(end_token.unwrap().is_cancelled());
}
