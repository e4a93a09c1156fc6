//! In an outage, the dashboard shows the last known state, or that it knows none.

use super::{TestEnv, VIEWPORT};
use crate::support::browser::Browser;
use std::thread::sleep;
use std::time::Duration;

#[test]
fn values_freeze_in_outage_and_are_unknown_after_restart() {
    let mut env = TestEnv::new();
    let mut serve = env.serve(&["--history", "history.json"]);
    assert!(
        env.start("job", &["acquire", "backup", "--ttl", "1h"])
            .wait()
            .success()
    );
    let mut browser = Browser::start(&env.dir, (VIEWPORT.0, 300));
    browser.open(&format!("http://{}/#lock=backup", serve.address));
    browser.expect(&["Holders 1 right now", "Live"]);

    env.redis.kill();

    browser.expect(&["The store has been down since", "Holders 1 at "]);
    browser.expect_in("#past tr", &["Detached"]);
    let times = "['claims', 'past'].map((id) => document.getElementById(id).tBodies[0].innerText)";
    let frozen = browser.evaluate(times);
    sleep(Duration::from_millis(2100));
    assert_eq!(browser.evaluate(times), frozen);
    browser.evaluate("scrollTo(0, 10000)");
    browser.wait_until(
        "scrollY > 100 && document.getElementById('alarm').getBoundingClientRect().top === 0",
    );

    serve.stop("TERM");
    let serve = env.serve(&["--history", "history.json"]);
    browser.open(&format!("http://{}/#lock=backup", serve.address));

    browser.expect(&[
        "backup Unknown",
        "Holders – unknown",
        "is unknown until the store responds",
    ]);
    browser.evaluate("location.hash = ''");
    browser.expect_in("#events", &["Store down for"]);
    browser.expect_in("#more", &["The locks are unknown"]);
    assert_eq!(browser.errors, Vec::<String>::new());
}
