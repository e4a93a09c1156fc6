//! Constants, deprecated names, and the traits that public types implement.

use leasehold::fence::{Checker, Fence, FencedWrite, RedisFence, SqlFence};
use leasehold::world::World;
use leasehold::{
    About, ClaimInfo, ClaimState, ClientInfo, Error, ErrorKind, Failure, HoldPolicy, Party,
    PartyState, Want, What, blocking,
};
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

#[test]
fn permit_request_adapts_to_capacity_in_use() {
    assert_eq!(Want::READERS, 65_536);
    assert!(Want::AS_HELD.is_exclusive());
    let fit = |permits, capacity, in_use| Want::new(permits, capacity).unwrap().permits_of(in_use);
    assert_eq!([fit(1, 5, 10), fit(3, 5, 2), fit(5, 5, 10)], [1, 2, 10]);
}

#[test]
fn policy_caps_heartbeat_interval() {
    let mut policy = HoldPolicy::default();
    assert_eq!(policy.longest_beat, HoldPolicy::LONGEST_BEAT);
    assert_eq!(HoldPolicy::LONGEST_BEAT, Duration::from_secs(2));

    policy.longest_beat = Duration::from_secs(1);

    assert_eq!(policy.beat(), Duration::from_secs(1));
}

#[test]
fn errors_can_be_compared_and_observed() {
    assert_eq!(Error::config("x"), Error::config("x"));
    assert_ne!(Error::config("x"), Error::lost("x"));
    assert_ne!(Failure::Error(Error::config("x")), Failure::Held);

    let what = What::RequestFailed(Error::unavailable("x"));
    assert!(matches!(what, What::RequestFailed(error) if error.kind() == ErrorKind::Unavailable));
    World::check_files().unwrap();
}

#[test]
fn deprecated_names_still_work() {
    let about: leasehold::engine::About = About::this_process(None);
    let party: leasehold::engine::Party = Party::default();
    let state: leasehold::engine::PartyState = PartyState::Ghost;

    assert_eq!(about, ClientInfo::this_process(None));
    assert_eq!((party, state), (ClaimInfo::default(), ClaimState::Cooldown));
    assert_eq!(Failure::Spent, Failure::GrantTooLate);
}

/// Compile-time checks of trait bounds.
const _: () = {
    const fn is_shared<T: Debug + Send + Sync + 'static>() {}
    const fn is_handle<T: Clone + Debug + Send + Sync + 'static>() {}
    const fn is_value<T: Clone + Debug + Eq + Send + Sync>() {}
    const fn is_key<T: Copy + Eq + Hash>() {}

    is_handle::<(
        leasehold::Lock,
        leasehold::RwLock,
        leasehold::LockSet,
        leasehold::GuardSet,
    )>();
    is_handle::<(leasehold::Election, leasehold::LeaderChanges)>();
    is_handle::<(
        blocking::Lock,
        blocking::RwLock,
        blocking::LockSet,
        blocking::GuardSet,
    )>();
    is_handle::<(blocking::Election, blocking::LeaderChanges)>();
    is_shared::<(Checker, FencedWrite)>();
    is_value::<(Fence, RedisFence, SqlFence)>();
    is_key::<Fence>();
};
