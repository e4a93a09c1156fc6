//! Every engine in this build passes every suite, one test for each pair.
#![cfg(feature = "conformance")]

use leasehold::conformance::{SUITES, Store, Suite};
use leasehold::{engines, for_each_suite};

/// Generates an engine's module: one test per suite, each on a new store, and their names.
macro_rules! suite_tests {
    ($engine:ident, $($topic:ident: [$($suite:ident),* $(,)?])*) => {
        mod $engine {
            $(mod $topic {
                $(#[test]
                fn $suite() {
                    let suite: leasehold::conformance::Suite = |store| Box::pin(leasehold::conformance::$topic::$suite(store));
                    crate::conformance::run(suite, &crate::support::$engine::open());
                })*
            })*

            pub const SUITE_NAMES: &[&str] = &[$($(concat!(stringify!($topic), "::", stringify!($suite))),*),*];
        }
    };
}

// One line per engine here, and one in ENGINES_UNDER_TEST below.
for_each_suite!(suite_tests! { memory, });
#[cfg(feature = "sqlite")]
for_each_suite!(suite_tests! { sqlite, });

#[cfg(all(feature = "redis", feature = "_servers"))]
for_each_suite!(suite_tests! { redis, });
#[cfg(all(feature = "postgres", feature = "_servers"))]
for_each_suite!(suite_tests! { postgres, });
#[cfg(all(feature = "mysql", feature = "_servers"))]
for_each_suite!(suite_tests! { mysql, });
#[cfg(all(feature = "etcd", feature = "_servers"))]
for_each_suite!(suite_tests! { etcd, });
#[cfg(all(feature = "zookeeper", feature = "_servers"))]
for_each_suite!(suite_tests! { zookeeper, });
#[cfg(all(feature = "objects", feature = "_servers"))]
for_each_suite!(suite_tests! { objects, });
#[cfg(all(feature = "kubernetes", feature = "_servers"))]
for_each_suite!(suite_tests! { kubernetes, });

#[cfg(all(feature = "redis", feature = "_servers"))]
for_each_suite!(suite_tests! { redlock, });

for_each_suite!(suite_tests! { fallback, });

const ENGINES_UNDER_TEST: &[(&str, &[&str])] = &[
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
fn every_engine_runs_every_suite() {
    for engine in engines::COMPILED {
        let (_, suites) = ENGINES_UNDER_TEST
            .iter()
            .find(|(name, _)| name == engine)
            .unwrap_or_else(|| panic!("{engine} does not run any suite"));
        for (suite, _) in SUITES {
            assert!(suites.contains(suite), "{engine} does not run {suite}");
        }
    }
    assert_eq!(ENGINES_UNDER_TEST.len(), engines::COMPILED.len());
}

fn run(suite: Suite, store: &dyn Store) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(suite(store));
}

/// The `watch` suite also passes for an engine without `watch`. These engines must support it.
mod watch_support {
    use leasehold::conformance::{Requester, Store};
    use leasehold::engine::{ClaimInfo, ClientInfo, Inspection};

    #[tokio::main(flavor = "current_thread")]
    async fn has_watch(store: &dyn Store) {
        let client = (store.world(), store.world().random(), ClientInfo::this_process(None));
        let open = |context| async move { Ok(store.connect(context).await) };
        let (engine, _) = Requester::open(client, open).await.unwrap();
        let name = leasehold::ResourceName::new("followed").unwrap();
        let mut held = Inspection::free(name.clone());
        held.holders.push(ClaimInfo::default());
        held.holders[0].foreign = Some("another program".to_owned());

        assert_eq!(engine.watch(name.clone(), held).await.unwrap(), Inspection::free(name));
    }

    macro_rules! engines {
        ($($(#[$only:meta])? $engine:ident),*) => {
            $($(#[$only])? mod $engine {
                #[test]
                fn has_watch() {
                    super::has_watch(&crate::support::$engine::open());
                }
            })*
        };
    }

    engines!(
        memory,
        #[cfg(all(feature = "redis", feature = "_servers"))]
        redis,
        #[cfg(all(feature = "etcd", feature = "_servers"))]
        etcd,
        #[cfg(all(feature = "zookeeper", feature = "_servers"))]
        zookeeper,
        #[cfg(all(feature = "kubernetes", feature = "_servers"))]
        kubernetes
    );
}
