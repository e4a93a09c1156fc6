//! Finding a lock, and keeping one's place on the way to it and back.

use super::{TestEnv, VIEWPORT, hold_many, open_dashboard, search, seconds_ago};
use crate::support::browser::Browser;
use serde_json::json;
use std::thread::sleep;
use std::time::Duration;

#[test]
fn search_finds_loose_and_past_names_and_survives_reload() {
    let env = TestEnv::new();
    let at = seconds_ago(10);
    let bar = json!({"role": "holds", "from": at, "to": at, "end": "lost", "state": "live"});
    let serve = env.serve_with_history(json!({"weekly-import": [bar]}), json!([]));
    assert!(
        env.start("job", &["acquire", "nightly-report", "--ttl", "1h"])
            .wait()
            .success()
    );
    let mut browser = open_dashboard(&env, &serve);

    for text in ["nightly report", "nightly  report", "nightly ", "Nightly*"] {
        search(&mut browser, text);
        browser.expect_in("#locks", &["nightly-report"]);
        search(&mut browser, "monthly");
        browser.expect_in("#more", &["No lock matches"]);
    }
    assert_eq!(
        browser.evaluate("document.querySelector('#more a') === null"),
        true
    );

    search(&mut browser, "weekly");
    browser.evaluate("window.isOld = true");
    browser.call("Page.reload", json!({}));
    browser.wait_until("!window.isOld && document.getElementById('search')?.value === 'weekly'");
    browser.expect_in("#locks tr", &["weekly-import", "Free"]);

    browser.open(&format!("http://{}/#lock=nightly%20report", serve.address));
    browser.expect(&["Not seen", "No lock has exactly this name"]);
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn focus_and_scroll_position_follow_user_on_phone() {
    let env = TestEnv::new();
    let _held = hold_many(&env, 210);
    let serve = env.serve(&[]);
    let mut browser = Browser::start(&env.dir, (360, 640));
    browser.open(&format!("http://{}/", serve.address));
    browser.expect(&["10 more locks are not shown"]);
    let on_row = "document.activeElement === document.querySelectorAll('#locks a')[200]";

    browser.evaluate("document.querySelector('#more button').focus()");
    browser.enter("");
    browser.wait_until(on_row);
    let position = browser.evaluate("scrollY");

    browser.enter("");
    browser.wait_until("document.activeElement.id === 'name' && scrollY === 0");
    let lines = "[...document.querySelectorAll('#one .key')].map((key) => key.parentElement.getClientRects().length)";
    assert_eq!(browser.evaluate(lines), json!(vec![1; 7]));

    browser.evaluate("history.back()");
    browser.wait_until(on_row);
    assert_eq!(browser.evaluate("scrollY"), position);
}

#[test]
fn lock_outside_pattern_gets_one_message_and_no_retry() {
    let env = TestEnv::new();
    let serve = env.serve(&["order:*"]);
    let mut browser = Browser::start(&env.dir, VIEWPORT);
    browser.open(&format!("http://{}/", serve.address));
    browser.expect(&["Locks", "Live"]);
    browser.evaluate("{ const real = fetch; window.requests = 0; window.fetch = (url, options) => { requests += url.search.includes('lock='); return real(url, options) } }");

    browser.evaluate("location.hash = 'lock=other'");

    browser.expect_in("#alarm", &["This server does not show this lock."]);
    sleep(Duration::from_millis(1500));
    assert_eq!(browser.evaluate("requests"), 1);
    browser.expect_in("#state", &["Not shown"]);
    browser.evaluate("history.back()");
    browser.expect(&["Last hour", "Live"]);
}
