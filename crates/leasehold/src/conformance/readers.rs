//! Readers, writers and mutexes of one resource, for engines with permits.
//!
//! A mutex excludes readers, and acts as their writer. If the mutex came first, the engine may
//! grant them in any order.

// `permits(k, n)` makes a claim request k of n permits: a reader takes one, and a writer all. An
// attempt without it is a mutex. Each `expect_` method sends one request and checks its reply.
// `expect_lost` sends a renewal, to check that a claim does not hold the lock. `renew_as(true)`
// detaches a hold, and `via` sends a claim's requests through another client.

use super::Store;
use super::test_client::{Attempt, TestClient, assert_clean, permits_and_queue, unique_name};
use leasehold_core::{PermitRequest, RenewReply, ResourceName};

/// More permits than readers hold at once in these suites.
const PERMITS: u32 = 64;

fn reader(client: &TestClient, resource: &ResourceName) -> Attempt {
    client.attempt(resource).permits(1, PERMITS)
}

/// A mutex waits for all current readers, and later readers wait for it, also after its renewals.
pub async fn a_mutex_among_readers_is_the_writer(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, permits_and_queue).await else {
        return;
    };

    let resource = unique_name(store);
    let mut early = [reader(&client, &resource), reader(&client, &resource)];
    for reader in &mut early {
        reader.expect_granted().await;
    }

    let mut mutex = client.attempt(&resource);
    mutex.expect_busy().await;
    mutex.expect_queued().await;
    let mut late = reader(&client, &resource);
    late.expect_queued().await;

    early[0].expect_released().await;
    mutex.expect_lost().await;
    early[1].expect_released().await;
    client.await_hand_off(&mut mutex).await;
    mutex.expect_renewed().await;
    reader(&client, &resource).expect_busy().await;

    mutex.expect_released().await;
    client.await_hand_off(&mut late).await;
    late.expect_released().await;
    assert_clean(store, &client, &resource).await;
}

/// Readers wait until a mutex is released, and then share the lock.
pub async fn readers_share_the_lock_after_a_mutex(store: &dyn Store) {
    let Some(client) = TestClient::new_if(store, |caps| caps.permits).await else {
        return;
    };

    let resource = unique_name(store);
    let mutex = client.acquire(&resource).await;
    let mut readers = [reader(&client, &resource), reader(&client, &resource)];
    for reader in &mut readers {
        reader.expect_busy().await;
    }

    mutex.expect_renewed().await;
    mutex.expect_released().await;
    for reader in &mut readers {
        reader.poll_until_granted().await;
    }
    client.attempt(&resource).expect_busy().await;

    for reader in &readers {
        reader.expect_renewed().await;
        reader.expect_released().await;
    }
    assert_clean(store, &client, &resource).await;
}

/// In any order of readers, writers and mutexes, a writer or a mutex is always the only holder.
pub async fn nobody_holds_beside_a_writer_or_a_mutex(store: &dyn Store) {
    let clients = [TestClient::new(store).await, TestClient::new(store).await];
    if !clients[0].capabilities().permits {
        return;
    }

    let resource = unique_name(store);
    let mut held = Vec::<Attempt>::new();
    for _ in 0..60 {
        // One random number makes all choices of a step: the client, whether to release a hold (one
        // time in three) or to claim, and which hold or kind of claim.
        let random = store.runtime().random();
        let client = &clients[(random % 2) as usize];
        if (random / 2).is_multiple_of(3) && !held.is_empty() {
            let index = (random / 8) as usize % held.len();
            held.swap_remove(index).expect_released().await;
            continue;
        }

        let mut next = match random / 8 % 4 {
            0 => client.attempt(&resource),
            1 => client.attempt(&resource).permits(PERMITS, PERMITS),
            _ => reader(client, &resource),
        };
        let needs_exclusion =
            next.want.is_exclusive() || held.iter().any(|held| held.want.is_exclusive());
        if needs_exclusion && !held.is_empty() {
            next.expect_busy().await;
        } else {
            next.poll_until_granted().await;
            held.push(next);
        }
    }

    for holder in &held {
        holder.expect_renewed().await;
        holder.expect_released().await;
    }
    assert_clean(store, &clients[0], &resource).await;
}

/// Whichever kind holds first, three readers behind it hold together, and then exactly two of three
/// waiters for a semaphore of two.
pub async fn each_kind_keeps_its_limit_after_any_other(store: &dyn Store) {
    let Some(client) = TestClient::new_if(store, permits_and_queue).await else {
        return;
    };

    // A kind of claim is `(permits, capacity)`. Each case has the first holder's kind, and the
    // number of readers that queue behind it.
    let reader = (1, PermitRequest::READERS);
    let writer = (PermitRequest::READERS, PermitRequest::READERS);
    for (first, readers) in [
        (reader, 0),
        (writer, 0),
        (writer, 3),
        ((1, 1), 3),
        ((2, 2), 0),
    ] {
        let resource = unique_name(store);
        let attempt = |(permits, capacity)| client.attempt(&resource).permits(permits, capacity);
        let mut first_holder = attempt(first);
        first_holder.expect_granted().await;
        let mut readers: Vec<Attempt> = (0..readers).map(|_| attempt(reader)).collect();
        let mut limited = [(1, 2); 3].map(attempt);
        for waiter in readers.iter_mut().chain(&mut limited) {
            waiter.expect_queued().await;
        }

        first_holder.expect_released().await;
        for reader in &mut readers {
            reader.poll_until_granted().await;
        }
        for reader in &readers {
            for waiter in &mut limited {
                waiter.expect_queued().await;
            }
            reader.expect_released().await;
        }

        for holder in &mut limited[..2] {
            holder.poll_until_granted().await;
            holder.expect_renewed().await;
        }
        limited[2].expect_queued().await;
        limited[0].expect_released().await;
        limited[2].poll_until_granted().await;
        for holder in &limited[1..] {
            holder.expect_released().await;
        }
        assert_clean(store, &client, &resource).await;
    }
}

/// A client can renew a detached writer by its claim id without knowing that it is a writer.
pub async fn a_detached_writer_stays_one(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    if !(first.capabilities().permits && first.capabilities().detached_holds) {
        return;
    }

    let resource = unique_name(store);
    let writer = first
        .attempt(&resource)
        .permits(PERMITS, PERMITS)
        .acquire()
        .await;
    assert_ne!(writer.renew_as(true).await, RenewReply::Lost);

    let mut by_claim = writer.via(&second);
    first.engine.close().await.expect("the engine must close");
    drop((writer, first));

    by_claim.want = PermitRequest::AS_HELD;
    by_claim.expect_renewed().await;
    let mut next = reader(&second, &resource);
    next.expect_busy().await;

    by_claim.expect_released().await;
    next.expect_granted().await;
    next.expect_released().await;
    assert_clean(store, &second, &resource).await;
}
