//! The conformance suites on Windows, where the `integration` tests cannot start their servers.
//!
//! The `redis::` tests are ignored by default: they need a server at `LEASEHOLD_TEST_REDIS_URL`.
#![cfg(windows)]

#[path = "integration/support/memory.rs"]
mod memory_store;
#[path = "integration/support/sqlite.rs"]
mod sqlite_store;

use leasehold::conformance::{Store, Suite};
use leasehold::{Client, ErrorKind, for_each_suite};

/// Defines a module for an engine, with one test per suite, each on a fresh store.
macro_rules! suite_tests {
    ($engine:ident, $store:ident, $kind:meta, $($topic:ident: [$($suite:ident),* $(,)?])*) => {
        mod $engine {
            $(mod $topic {
                $(#[test]
                #[$kind]
                fn $suite() {
                    let suite: crate::Suite = |store| Box::pin(leasehold::conformance::$topic::$suite(store));
                    crate::run(suite, &crate::$store::open());
                })*
            })*
        }
    };
}

for_each_suite!(suite_tests! { memory, memory_store, cfg(windows), });
for_each_suite!(suite_tests! { sqlite, sqlite_store, cfg(windows), });
#[cfg(feature = "redis")]
for_each_suite!(
    suite_tests! { redis, redis_store, ignore = "the group `windows/library` runs it", }
);

#[tokio::main(flavor = "current_thread")]
async fn run(suite: Suite, store: &dyn Store) {
    suite(store).await;
}

#[cfg(feature = "redis")]
mod redis_store {
    use leasehold::conformance::{Pending, Store};
    use leasehold::engine::{Context, Engine};
    use leasehold::engines;
    use leasehold::runtime::Runtime;
    use std::sync::Arc;

    /// Opens an isolated store: a fresh prefix on the shared server.
    pub fn open() -> impl Store {
        Fixture {
            url: std::env::var("LEASEHOLD_TEST_REDIS_URL").expect("LEASEHOLD_TEST_REDIS_URL"),
            prefix: format!("{:x}:", Runtime::unique_id()),
            runtime: Runtime::with_thread("redis").unwrap(),
        }
    }

    struct Fixture {
        url: String,
        prefix: String,
        runtime: Runtime,
    }

    impl Store for Fixture {
        fn runtime(&self) -> &Runtime {
            &self.runtime
        }

        fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
            let url = format!("{}?prefix={}&recovery=off", self.url, self.prefix);
            Box::pin(async move { engines::open(&url, context).await.unwrap() })
        }
    }
}

#[tokio::test]
async fn all_forms_of_unicode_path_share_one_lock() {
    let database = sqlite_store::open();
    let directory = database.directory().join("Zoë 鎖");
    std::fs::create_dir(&directory).unwrap();
    let path = directory.join("a b.db").display().to_string();
    let holder = Client::connect(&format!("sqlite:{path}")).await.unwrap();
    let _guard = holder.mutex("a").unwrap().acquire().await.unwrap();

    let with_slashes = path.replace('\\', "/");
    for form in [
        format!("///{with_slashes}"),
        with_slashes.replace(' ', "%20"),
    ] {
        let url = format!("sqlite:{form}");
        let other = Client::connect(&url).await.unwrap().mutex("a").unwrap();
        assert!(other.try_acquire().await.unwrap().is_none(), "{url}");
        let reader = Client::builder()
            .read_only(true)
            .connect(&url)
            .await
            .unwrap();
        assert_eq!(reader.list().await.unwrap().len(), 1, "{url}");
    }
}

#[tokio::test]
async fn lock_file_on_network_share_is_rejected() {
    let error = Client::connect(r"sqlite:\\localhost\no-such-share\locks.db")
        .await
        .unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Config);
    assert!(error.to_string().contains("network share"), "{error}");
}
