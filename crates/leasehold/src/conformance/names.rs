//! Each valid name is a separate resource, even if its characters are special to the store.

use super::Store;
use super::test_client::{TestClient, assert_clean, eventually, name, states};
use crate::engine::ClaimState;
use leasehold_core::{LeaseTerms, ResourceName};

/// Names with a special meaning in some store, and names that differ only slightly.
const UNUSUAL_NAMES: &[&str] = &[
    "{a}b",
    "}{",
    "{}",
    "{",
    "%",
    "%s%n",
    "%00",
    "*",
    "?",
    "[a-z]",
    "[a-z]*",
    "\\",
    "\\x00",
    "'",
    "''",
    "\"",
    "`",
    "$1",
    "${x}",
    "'; DROP TABLE claims; --",
    ":",
    "::",
    ":queue",
    ":lock",
    "queue",
    "counter",
    "token",
    "leasehold:",
    "/",
    "../..",
    ".",
    " ",
    "a",
    "A",
    "a ",
    " a",
    "a:b",
    "a/b",
    "ключ",
    "錠前",
    "☃",
    "🔒",
    "é",
    "e\u{301}",
    "\u{200b}",
    "\u{feff}",
    "-",
    "--",
    "_",
    "0",
    "-1",
    "nil",
    "NULL",
    "true",
];

/// Unusual names can all be held at once, are shown unchanged, and leave nothing behind.
pub async fn strange_names_are_resources_of_their_own(store: &dyn Store) {
    let first = TestClient::new(store).await;
    let second = TestClient::new(store).await;

    // Both as a prefix and as a suffix: a store may interpret either end of a name.
    let run_id = format!("{:016x}", store.runtime().random());
    let names: Vec<ResourceName> = UNUSUAL_NAMES
        .iter()
        .flat_map(|part| {
            [
                name(&format!("{part}{run_id}")),
                name(&format!("{run_id}{part}")),
            ]
        })
        .collect();

    let mut held = Vec::new();
    for resource in &names {
        held.push(first.acquire(resource).await);
    }

    for attempt in &mut held {
        second.attempt(&attempt.resource).expect_busy().await;
        let inspection = second.inspect(&attempt.resource).await;
        assert_eq!(inspection.resource, attempt.resource);
        assert_eq!(
            states(&inspection.holders),
            [(Some(attempt.claim), ClaimState::Live)]
        );
        attempt.expect_renewed().await;
    }

    let mut expected = names.clone();
    expected.sort();
    let is_listed = async || {
        let all = second
            .list()
            .await
            .into_iter()
            .map(|inspection| inspection.resource);
        all.filter(|resource| resource.as_str().contains(&run_id))
            .collect::<Vec<_>>()
            == expected
    };
    eventually(store, "unusual names are listed unchanged", is_listed).await;

    // Release all locks first. `assert_clean` searches the store for leftovers, which can be so
    // slow that the other leases would expire meanwhile.
    for attempt in &held {
        attempt.expect_released().await;
    }
    for resource in &names {
        assert_clean(store, &first, resource).await;
    }
}

/// Names of maximum length are distinct even if only their last byte differs.
pub async fn the_longest_names_are_told_apart(store: &dyn Store) {
    let client = TestClient::new(store).await;
    let run_id = format!("{:016x}", store.runtime().random());
    // 16 bytes of the id, 247 characters of two bytes, and a suffix of two make 512 bytes.
    let longest = |suffix: &str| name(&format!("{run_id}{}{suffix}", "é".repeat(247)));
    let one = longest("aa");
    let other = longest("ab");
    assert_eq!(one.as_str().len(), ResourceName::MAX_BYTES);

    let mut first = client.attempt(&one);
    let mut second = client.attempt(&other);
    first.expect_granted().await;
    second.expect_granted().await;
    client.attempt(&one).expect_busy().await;

    first.expect_released().await;
    second.expect_renewed().await;
    second.expect_released().await;
    for resource in [&one, &other] {
        assert_clean(store, &client, resource).await;
    }
}

/// Unusual names also have separate queues, cooldowns and lock delays.
pub async fn strange_names_have_queues_of_their_own(store: &dyn Store) {
    let Some(mut client) = TestClient::new_if(store, |caps| caps.queue).await else {
        return;
    };

    let run_id = format!("{:016x}", store.runtime().random());
    let mut waiting = Vec::new();
    for part in ["", "{a}", "a", ":queue", "*", "'", "☃"] {
        let resource = name(&format!("{run_id}{part}"));
        let mut holder = client.attempt(&resource);
        let mut waiter = client.attempt(&resource);
        waiter.terms = LeaseTerms {
            lock_delay: waiter.terms.ttl,
            ..waiter.terms
        };
        holder.expect_granted().await;
        waiter.expect_queued().await;
        waiting.push((holder, waiter));
    }

    for (holder, mut waiter) in waiting {
        holder.expect_released().await;
        client.await_hand_off(&mut waiter).await;
        waiter.expect_released().await;
        assert_clean(store, &client, &waiter.resource).await;
    }
}
