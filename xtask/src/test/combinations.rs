//! The Rust tests that only `--long` runs, since each repeats a behaviour on one more store.

use super::binaries::TestBinary;
use std::io;

/// A group, and the beginnings of the names of its tests. The comments say what covers them by
/// default. A test of what is special about a store does not belong here.
const COMBINATIONS: [(&str, &[&str]); 12] = [
    // These send thousands of requests that each take milliseconds. All four stores share the
    // record engine with PostgreSQL and MySQL, and their own groups check exclusion under faults.
    (
        "conformance",
        &[
            "conformance::etcd::exclusion::never_two",
            "conformance::kubernetes::differential",
            "conformance::kubernetes::exclusion::never_two",
            "conformance::kubernetes::names::strange_names_are",
            "conformance::objects::exclusion::never_two",
            "conformance::zookeeper::exclusion::never_two",
        ],
    ),
    // The system's Redis runs these.
    ("redis-6.0-suites", &SLOW_REDIS_SUITES),
    ("redis-8-suites", &SLOW_REDIS_SUITES),
    ("valkey-9-suites", &SLOW_REDIS_SUITES),
    // Each of the rest also runs on a store whose server starts faster.
    (
        "clouds",
        &["clouds::counter_is_exact_when_kubernetes_freezes"],
    ),
    (
        "kinds",
        &["kinds::kubernetes", "kinds::objects", "kinds::zookeeper"],
    ),
    ("network", &["network::kubernetes"]),
    (
        "pools",
        &[
            "pools::stores::cluster",
            "pools::stores::kubernetes",
            "pools::stores::mysql",
            "pools::stores::objects",
            "pools::stores::sqlite",
            "pools::stores::zookeeper",
        ],
    ),
    (
        "rivals",
        &[
            "rivals::tree_dies_first_if_holder_on_etcd",
            "rivals::tree_dies_first_if_holder_on_mysql",
            "rivals::tree_dies_first_if_holder_on_zookeeper",
        ],
    ),
    (
        "slow_lookups",
        &[
            "slow_lookups::holder_on_etcd",
            "slow_lookups::holder_on_kubernetes",
            "slow_lookups::holder_on_mysql",
            "slow_lookups::holder_on_objects",
            "slow_lookups::holder_on_postgres",
            "slow_lookups::holder_on_zookeeper",
        ],
    ),
    (
        "stores",
        &[
            "stores::commands_work_on_kubernetes",
            "stores::commands_work_on_objects",
            "stores::commands_work_on_zookeeper",
        ],
    ),
    (
        "tls_renewal",
        &[
            "tls_renewal::kubernetes",
            "tls_renewal::objects",
            "tls_renewal::postgres",
            "tls_renewal::zookeeper",
        ],
    ),
];

const SLOW_REDIS_SUITES: [&str; 2] = [
    "conformance::redis::exclusion::never_two",
    "conformance::redis::names::strange_names_are",
];

/// Returns true if the default run of `group` leaves out the test with this full name.
pub fn contains(group: &str, test: &str) -> bool {
    COMBINATIONS.iter().any(|(name, prefixes)| {
        *name == group && prefixes.iter().any(|prefix| test.starts_with(prefix))
    })
}

/// Checks that the list names only tests that exist.
///
/// # Errors
/// Fails with the first name that matches no test.
pub fn check(binaries: &[TestBinary]) -> io::Result<()> {
    for prefix in COMBINATIONS.iter().flat_map(|(_, prefixes)| *prefixes) {
        let mut tests = binaries.iter().flat_map(|binary| &binary.tests);
        if !tests.any(|test| test.starts_with(prefix)) {
            return Err(io::Error::other(format!(
                "no test begins with {prefix}: update xtask/src/test/combinations.rs"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suite_is_left_out_only_of_the_group_that_repeats_it() {
        let suite = "conformance::redis::exclusion::never_two_hold_at_once_under_contention";

        assert!(contains("redis-8-suites", suite));
        assert!(!contains("conformance", suite));
    }

    #[test]
    fn name_without_a_test_is_an_error() {
        let error = check(&[]).unwrap_err();

        assert!(error.to_string().starts_with("no test begins with "));
    }
}
