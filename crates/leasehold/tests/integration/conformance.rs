//! Every engine in this build passes every suite that applies to it, one test for each pair.
#![cfg(feature = "conformance")]

use crate::support::capabilities;
use leasehold::conformance::{SUITES, Store, Suite};
use leasehold::runtime::virtual_time;
use leasehold::{engines, for_each_suite};

/// Generates an engine's module: one test per suite, each on a new store, and their names.
///
/// The suites after `except` would check nothing on this engine, so they get no test.
macro_rules! suite_tests {
    ($engine:ident $(except [$($exception:ident),* $(,)?])?, $($topic:ident: [$($suite:ident),* $(,)?])*) => {
        mod $engine {
            /// Expands to its second argument, or to its third one for an exception.
            macro_rules! if_applicable {
                $($(($exception, $then:tt, $otherwise:tt) => { expand! $otherwise };)*)?
                ($other:ident, $then:tt, $otherwise:tt) => { expand! $then };
            }

            $(mod $topic {
                $(if_applicable!($suite, {
                    #[test]
                    fn $suite() {
                        let suite: leasehold::conformance::Suite = |store| Box::pin(leasehold::conformance::$topic::$suite(store));
                        crate::conformance::run(stringify!($engine), suite, &crate::support::$engine::open());
                    }
                }, {});)*
            })*

            #[test]
            fn capabilities_match_table() {
                let store = crate::support::$engine::open();
                crate::support::capabilities::assert_match_table(stringify!($engine), &store);
            }

            /// The name of each suite, or `None` for an exception.
            pub const SUITE_NAMES: &[Option<&str>] = &[$($(
                if_applicable!($suite, { Some(concat!(stringify!($topic), "::", stringify!($suite))) }, { None })
            ),*),*];
        }
    };
}

macro_rules! expand {
    ($($token:tt)*) => { $($token)* };
}

// One entry per engine here, in ENGINES_UNDER_TEST below, and in `support/capabilities.rs`.
for_each_suite!(suite_tests! { memory, });
#[cfg(feature = "sqlite")]
for_each_suite!(suite_tests! { sqlite, });

#[cfg(all(feature = "redis", feature = "_servers"))]
for_each_suite!(suite_tests! { redis, });
#[cfg(all(feature = "postgres", feature = "_servers"))]
for_each_suite!(suite_tests! { postgres, });
#[cfg(all(feature = "mysql", feature = "_servers"))]
for_each_suite!(suite_tests! {
    mysql except [
        a_release_grants_the_waiter_and_names_its_last_ask,
        a_waiter_short_of_its_margin_is_passed_over_and_keeps_its_rank,
        a_hand_off_carries_the_waiters_lock_delay,
    ],
});
#[cfg(all(feature = "etcd", feature = "_servers"))]
for_each_suite!(suite_tests! { etcd, });
#[cfg(all(feature = "zookeeper", feature = "_servers"))]
for_each_suite!(suite_tests! { zookeeper, });
#[cfg(all(feature = "objects", feature = "_servers"))]
for_each_suite!(suite_tests! { objects, });
#[cfg(all(feature = "kubernetes", feature = "_servers"))]
for_each_suite!(suite_tests! { kubernetes, });

#[cfg(all(feature = "redis", feature = "_servers"))]
for_each_suite!(suite_tests! {
    redlock except [
        a_release_grants_the_waiter_and_names_its_last_ask,
        a_waiter_short_of_its_margin_is_passed_over_and_keeps_its_rank,
        a_hand_off_carries_the_waiters_lock_delay,
        tokens_set_aside_are_between_the_grants_around_them,
        as_many_hold_as_fit,
        readers_wait_behind_a_waiting_writer,
        a_withdrawn_writer_lets_readers_in,
        a_renewal_for_fewer_permits_is_a_downgrade,
        claims_follow_the_number_in_use,
        a_resize_lets_waiters_in_and_ends_no_hold,
        only_permits_in_use_are_resized,
        detached_permits_outlive_their_client,
        a_mutex_among_readers_is_the_writer,
        readers_share_the_lock_after_a_mutex,
        nobody_holds_beside_a_writer_or_a_mutex,
        a_detached_writer_stays_one,
        each_kind_keeps_its_limit_after_any_other,
    ],
});

for_each_suite!(suite_tests! {
    fallback except [
        a_detached_hold_outlives_its_client,
        detached_permits_outlive_their_client,
        a_detached_writer_stays_one,
    ],
});

const ENGINES_UNDER_TEST: &[(&str, &[Option<&str>])] = &[
    ("memory", memory::SUITE_NAMES),
    #[cfg(feature = "sqlite")]
    ("sqlite", sqlite::SUITE_NAMES),
    #[cfg(all(feature = "redis", feature = "_servers"))]
    ("redis", redis::SUITE_NAMES),
    #[cfg(all(feature = "postgres", feature = "_servers"))]
    ("postgres", postgres::SUITE_NAMES),
    #[cfg(all(feature = "mysql", feature = "_servers"))]
    ("mysql", mysql::SUITE_NAMES),
    #[cfg(all(feature = "etcd", feature = "_servers"))]
    ("etcd", etcd::SUITE_NAMES),
    #[cfg(all(feature = "zookeeper", feature = "_servers"))]
    ("zookeeper", zookeeper::SUITE_NAMES),
    #[cfg(all(feature = "objects", feature = "_servers"))]
    ("objects", objects::SUITE_NAMES),
    #[cfg(all(feature = "kubernetes", feature = "_servers"))]
    ("kubernetes", kubernetes::SUITE_NAMES),
    #[cfg(all(feature = "redis", feature = "_servers"))]
    ("redlock", redlock::SUITE_NAMES),
    ("fallback", fallback::SUITE_NAMES),
];

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn every_engine_runs_exactly_the_suites_that_apply() {
    for engine in engines::COMPILED {
        let (_, suites) = ENGINES_UNDER_TEST
            .iter()
            .find(|(name, _)| name == engine)
            .unwrap_or_else(|| panic!("{engine} does not run any suite"));

        for (name, suite) in SUITES {
            let has_test = suites.contains(&Some(name));
            if capabilities::applies(*suite, engine) {
                assert!(has_test, "{engine} does not run {name}");
            } else {
                assert!(
                    !has_test,
                    "{name} checks nothing on {engine}: list it after `except`"
                );
            }
        }
    }
    assert_eq!(ENGINES_UNDER_TEST.len(), engines::COMPILED.len());
}

fn run(engine: &str, suite: Suite, store: &dyn Store) {
    // Only this store shares the test's clock, and needs no other thread.
    if engine == "memory" {
        return virtual_time::block_on(suite(store));
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(suite(store));
}
