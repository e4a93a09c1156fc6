//! Compatibility tests for the API that commit b395537d added after `released_3c8d29ff`.
//!
//! A change that breaks them breaks users' programs. Never edit an assertion or a library call.

use leasehold::fence::Fence;
use leasehold::{Client, Error, ErrorKind, LockSet, blocking};

#[tokio::test]
async fn set_has_one_fence_per_name_in_name_order() {
    let client = Client::connect("memory:").await.unwrap();
    let locks = [client.mutex("b").unwrap(), client.mutex("a").unwrap()];
    let set = LockSet::new(locks).unwrap().acquire().await.unwrap();

    let fences: Result<Vec<(&str, Fence)>, Error> = set.fences();

    let guards = set.guards();
    assert_eq!(
        fences.unwrap(),
        [("a", guards[0].fence()), ("b", guards[1].fence())]
    );
}

#[tokio::test]
async fn set_with_a_reader_has_no_fences() {
    let client = Client::connect("memory:").await.unwrap();
    let locks = [
        client.mutex("a").unwrap(),
        client.rw_lock("b").unwrap().read(),
    ];
    let set = LockSet::new(locks).unwrap().acquire().await.unwrap();

    assert_eq!(set.fences().unwrap_err().kind(), ErrorKind::Config);
}

#[test]
fn blocking_set_has_fences() {
    let client = blocking::Client::connect("memory:").unwrap();
    let set = client.lock_all(["b", "a"]).unwrap().acquire().unwrap();

    let fences: Result<Vec<(&str, Fence)>, Error> = set.fences();

    let guards = set.guards();
    assert_eq!(
        fences.unwrap(),
        [("a", guards[0].fence()), ("b", guards[1].fence())]
    );
}

#[tokio::test]
async fn redis_fence_has_a_script_for_reads() {
    let client = Client::connect("memory:").await.unwrap();
    let guard = client.mutex("a").unwrap().acquire().await.unwrap();

    let script: &'static str = guard.fence().redis("balance").read_script;

    assert!(script.contains("STALE") && script.contains("'GET', KEYS[1]"));
}
