//! After a slow listing, `serve` polls rarely, but neither misses an outage nor calls old data live.

use super::figures::event;
use super::{TestEnv, open_dashboard};
use crate::support::metrics::ServeProcess;
use crate::support::wait_for;
use leasehold_testkit::proxy::Proxy;
use serde_json::Value;
use std::thread::sleep;
use std::time::Duration;

/// Just below the timeout of a request. The next listing is due after nine times as long.
const LISTING_DELAY: Duration = Duration::from_millis(1500);

fn store_state(serve: &ServeProcess) -> Value {
    event(serve, "")["store"].take()
}

/// Slows down one listing, and returns the state of the store after it.
fn slow_listing(serve: &ServeProcess, proxy: &Proxy) -> Value {
    wait_for("a slow listing that does not time out", || {
        let before = store_state(serve)["seen"].clone();
        proxy.hold_back_from(b"commandstats");
        wait_for("a listing", || proxy.has_held_back().then_some(()));
        sleep(LISTING_DELAY);
        proxy.resume_request();

        let is_next = |store: &Value| store["seen"] != before && store["down_since"].is_null();
        let store = wait_for("its end", || Some(store_state(serve)).filter(is_next));
        (store["took"].as_u64()? >= LISTING_DELAY.as_millis() as u64).then_some(store)
    })
}

fn serve_behind_proxy(env: &TestEnv) -> (ServeProcess, Proxy) {
    let proxy = Proxy::for_port(env.redis.port());
    (env.serve(&["--url", &proxy.url()]), proxy)
}

#[test]
fn outage_is_found_before_next_listing_is_due() {
    let mut env = TestEnv::new();
    let (serve, proxy) = serve_behind_proxy(&env);
    let listing = slow_listing(&serve, &proxy);

    env.redis.kill();

    let down_since = wait_for("the outage", || store_state(&serve)["down_since"].as_u64());
    let delay = Duration::from_millis(down_since - listing["seen"].as_u64().unwrap());
    assert!(delay < LISTING_DELAY * 8, "{delay:?}");
}

#[test]
fn old_data_is_not_shown_as_live() {
    let env = TestEnv::new();
    let (serve, proxy) = serve_behind_proxy(&env);
    let mut browser = open_dashboard(&env, &serve);

    slow_listing(&serve, &proxy);

    browser.expect(&["Data is"]);
    browser.expect(&["Live"]);
}
