//! Each valid name is a separate resource, even if its characters are special to the store.

use super::Store;
use super::actor::{Actor, claims, eventually, name, no_residue};
use crate::engine::ClaimState;
use leasehold_core::{LeaseTerms, ResourceName};

/// Names with a special meaning in some store, and names that differ only slightly.
const STRANGE: &[&str] = &[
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
    let (first, second) = (Actor::join(store).await, Actor::join(store).await);
    // Both as a prefix and as a suffix: a store may interpret either end of a name.
    let run = format!("{:016x}", store.world().random());
    let names: Vec<ResourceName> = STRANGE
        .iter()
        .flat_map(|strange| [name(&format!("{strange}{run}")), name(&format!("{run}{strange}"))])
        .collect();
    let mut held = Vec::new();
    for resource in &names {
        held.push(first.holder(resource).await);
    }
    for attempt in &mut held {
        second.attempt(&attempt.resource).busy().await;
        let shown = second.inspect(&attempt.resource).await;
        assert_eq!(shown.resource, attempt.resource);
        assert_eq!(claims(&shown.holders), [(Some(attempt.claim), ClaimState::Live)]);
        attempt.renewed().await;
    }
    let mut expected = names.clone();
    expected.sort();
    let listed = async || {
        let all = second.list().await.into_iter().map(|inspection| inspection.resource);
        all.filter(|resource| resource.as_str().contains(&run)).collect::<Vec<_>>() == expected
    };
    eventually(store, "unusual names are listed unchanged", listed).await;
    // A search for residue can be slow, and the other leases would expire meanwhile.
    for attempt in &held {
        attempt.released().await;
    }
    for resource in &names {
        no_residue(store, &first, resource).await;
    }
}

/// Names of maximum length are distinct even if only their last byte differs.
pub async fn the_longest_names_are_told_apart(store: &dyn Store) {
    let actor = Actor::join(store).await;
    let run = format!("{:016x}", store.world().random());
    let longest = |end: &str| name(&format!("{run}{}{end}", "é".repeat(247)));
    let (one, other) = (longest("aa"), longest("ab"));
    assert_eq!(one.as_str().len(), ResourceName::MAX_BYTES);
    let (mut first, mut second) = (actor.attempt(&one), actor.attempt(&other));
    first.granted().await;
    second.granted().await;
    actor.attempt(&one).busy().await;
    first.released().await;
    second.renewed().await;
    second.released().await;
    for resource in [&one, &other] {
        no_residue(store, &actor, resource).await;
    }
}

/// Unusual names also have separate queues, cooldowns and lock delays.
pub async fn strange_names_have_queues_of_their_own(store: &dyn Store) {
    let Some(mut actor) = Actor::join_if(store, |can| can.queue).await else { return };
    let run = format!("{:016x}", store.world().random());
    let mut waiting = Vec::new();
    for strange in ["", "{a}", "a", ":queue", "*", "'", "☃"] {
        let resource = name(&format!("{run}{strange}"));
        let (mut holder, mut waiter) = (actor.attempt(&resource), actor.attempt(&resource));
        waiter.terms = LeaseTerms { lock_delay: waiter.terms.ttl, ..waiter.terms };
        holder.granted().await;
        waiter.queued().await;
        waiting.push((holder, waiter));
    }
    for (holder, mut waiter) in waiting {
        holder.released().await;
        actor.handed(&mut waiter).await;
        waiter.released().await;
        no_residue(store, &actor, &waiter.resource).await;
    }
}
