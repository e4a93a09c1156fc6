//! Inspections: the holders and waiters, their ages and their clients.

// An attempt is one claim. Each `expect_` method sends one request and checks its reply.
// `renew_as(true)` detaches a hold, and `via` sends a claim's requests through another client.
// `store.runtime()` is the runtime, `about` a claim's client info, and `entry_ttl` the lifetime of a
// queue entry.

use super::Store;
use super::test_client::{
    TestClient, assert_clean, client_info, eventually, long_terms, name, short_terms, states,
    unique_name,
};
use crate::engine::{ClaimInfo, ClaimState, Inspection};
use crate::error::ErrorKind;
use futures_util::future::join;
use leasehold_core::{ClaimId, ResourceName};
use std::assert_matches;
use std::time::Duration;

/// An unused resource is shown as free, and inspecting it leaves nothing behind.
pub async fn a_resource_that_nobody_uses_is_shown_free(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let resource = unique_name(store);
    assert_eq!(
        client.inspect(&resource).await,
        Inspection::free(resource.clone())
    );
    assert_clean(store, &client, &resource).await;
}

/// Any client sees the holder and the waiters in order, with their clients, ages and time left.
pub async fn holders_and_waiters_are_shown_with_their_clients(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    let third = TestClient::new(store).await;
    let resource = unique_name(store);

    let start = store.runtime().now();
    let holder = first.acquire(&resource).await;
    let mut one = third.attempt(&resource);
    let mut other = second.attempt(&resource);
    if first.capabilities().queue {
        one.expect_queued().await;
        other.expect_queued().await;
    }

    let inspect = || async {
        let inspection = second.inspect(&resource).await;
        let live = |claim| (Some(claim), ClaimState::Live);
        assert_eq!(states(&inspection.holders), [live(holder.claim)]);
        if first.capabilities().queue {
            assert_eq!(
                states(&inspection.waiters),
                [live(one.claim), live(other.claim)]
            );
        }
        inspection
    };

    // An engine may write the client info in the background.
    let is_complete = async || {
        let inspection = inspect().await;
        inspection
            .holders
            .iter()
            .chain(&inspection.waiters)
            .all(|info| {
                let claim = info.claim.expect("checked with the claims");
                info.client_info == Some(client_info(claim.client()))
                    && info.since >= Some(Duration::from_millis(50))
            })
    };
    eventually(
        store,
        "every claim is shown with its client and age",
        is_complete,
    )
    .await;

    let inspection = inspect().await;
    let elapsed = store.runtime().now().since(start);
    for info in inspection.holders.iter().chain(&inspection.waiters) {
        assert_plausible(info, elapsed);
    }

    for attempt in [other, one, holder] {
        attempt
            .release(leasehold_core::ReleaseMode::Own {
                keep: Duration::ZERO,
            })
            .await;
    }
    assert_clean(store, &first, &resource).await;
}

/// If an engine implements `watch`, it reports a grant, a release and an expiry.
pub async fn a_watch_reports_each_change_of_holder(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let follower = TestClient::new(store).await;
    let resource = unique_name(store);

    let await_change = async |known: Option<ClaimId>| loop {
        let lock = follower.inspect(&resource).await;
        if lock.holders.first().and_then(|holder| holder.claim) != known {
            return;
        }
        match follower.watch(&resource, lock.clone()).await {
            Ok(changed) => assert!(!changed.has_holders_of(&lock), "the holders must differ"),
            // An engine may leave some states, or all, to the polling of its caller.
            Err(error) if error.kind() == ErrorKind::Unsupported => {}
            Err(error) => panic!("{error:?}"),
        }
        store.runtime().sleep(Duration::from_millis(20)).await;
    };

    // So that the follower has usually subscribed by then.
    let pause = || store.runtime().sleep(Duration::from_millis(300));

    let mut holder = client.attempt(&resource);
    join(await_change(None), async {
        pause().await;
        holder.expect_granted().await
    })
    .await;

    join(await_change(Some(holder.claim)), async {
        pause().await;
        holder.expect_released().await
    })
    .await;

    let dead = client
        .attempt(&resource)
        .with(short_terms())
        .acquire()
        .await;
    await_change(Some(dead.claim)).await;
}

fn assert_plausible(info: &ClaimInfo, elapsed: Duration) {
    let since = info.since.expect("checked with the clients");
    assert!(
        since <= elapsed + Duration::from_secs(1),
        "no claim can be older than the suite ({elapsed:?}), got {since:?}"
    );

    let left = info
        .lease_left
        .expect("every hold and queue entry here has an expiry");
    assert!(
        left <= long_terms().ttl,
        "no claim may outlast the TTL, got {left:?}"
    );
    assert!(
        left + elapsed + Duration::from_secs(1) >= long_terms().entry_ttl,
        "no claim may expire sooner than a queue entry, got {left:?}"
    );
}

/// `list` shows all resources in use, sorted by name. A released resource disappears from it.
pub async fn the_list_shows_what_is_in_use_sorted_by_name(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    let prefix = unique_name(store);

    let mut held = Vec::new();
    for part in ["b", "a", "c:d", "ä"] {
        let mut attempt = first.attempt(&name(&format!("{prefix}:{part}")));
        attempt.expect_granted().await;
        held.push(attempt);
    }

    let mut expected: Vec<ResourceName> = held
        .iter()
        .map(|attempt| attempt.resource.clone())
        .collect();
    expected.sort();

    let list_ours = async || {
        let list = second.list().await;
        assert!(
            list.is_sorted_by(|a, b| a.resource < b.resource),
            "the list must be sorted by name, without duplicates: {list:?}"
        );
        list.into_iter()
            .filter(|inspection| inspection.resource.as_str().starts_with(prefix.as_str()))
            .collect::<Vec<_>>()
    };

    let is_complete = async || {
        list_ours()
            .await
            .iter()
            .map(|inspection| inspection.resource.clone())
            .collect::<Vec<_>>()
            == expected
    };
    eventually(store, "everything in use is listed", is_complete).await;

    for inspection in list_ours().await {
        let holder = held
            .iter()
            .find(|attempt| attempt.resource == inspection.resource)
            .expect("the suite holds every listed resource");
        assert_eq!(
            states(&inspection.holders),
            [(Some(holder.claim), ClaimState::Live)]
        );
    }

    for attempt in &held {
        attempt.expect_released().await;
    }
    eventually(store, "released locks are unlisted", async || {
        list_ours().await.is_empty()
    })
    .await;
}

/// A resource with waiters is listed with them.
pub async fn the_list_shows_waiters(store: &dyn Store) {
    let Some(first) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let second = TestClient::new(store).await;
    let resource = unique_name(store);
    let mut holder = first.attempt(&resource);
    let mut waiter = second.attempt(&resource);
    holder.expect_granted().await;
    waiter.expect_queued().await;

    let is_listed = async || {
        let list = first.list().await;
        let found = list
            .iter()
            .find(|inspection| inspection.resource == resource);
        found.is_some_and(|inspection| {
            states(&inspection.waiters) == [(Some(waiter.claim), ClaimState::Live)]
        })
    };
    eventually(store, "the waiter is listed", is_listed).await;

    waiter.expect_released().await;
    holder.expect_released().await;
    assert_clean(store, &first, &resource).await;
}

/// A detached hold is shown as such at once, outlives its client, and is managed by its claim id.
pub async fn a_detached_hold_outlives_its_client(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    if !first.capabilities().detached_holds {
        return;
    }

    let resource = unique_name(store);
    let holder = first.acquire(&resource).await;
    assert_matches!(
        holder.renew_as(true).await,
        leasehold_core::RenewReply::Renewed(_)
    );
    let detached = [(Some(holder.claim), ClaimState::Detached)];
    assert_eq!(states(&second.inspect(&resource).await.holders), detached);

    let by_claim = holder.via(&second);
    first.engine.close().await.expect("the engine must close");
    drop((holder, first));
    assert_eq!(states(&second.inspect(&resource).await.holders), detached);
    second.attempt(&resource).expect_busy().await;

    assert_matches!(
        by_claim.renew_as(true).await,
        leasehold_core::RenewReply::Renewed(_)
    );
    by_claim.expect_released().await;
    assert_clean(store, &second, &resource).await;
}

/// Closing an engine releases none of its holds: they stay until their leases expire.
pub async fn a_goodbye_touches_no_hold(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;
    let resource = unique_name(store);
    let holder = first.acquire(&resource).await;

    let by_claim = holder.via(&second);
    first.engine.close().await.expect("the engine must close");
    drop((holder, first));

    second.attempt(&resource).expect_busy().await;
    by_claim.expect_renewed().await;
    by_claim.expect_released().await;
    assert_clean(store, &second, &resource).await;
}
