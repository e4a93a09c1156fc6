//! The dialog that force-releases a lock, on each kind of store.

use super::{TOKEN, VIEWPORT, sign_in, terminate};
use crate::support::browser::Browser;
use crate::support::metrics::ServeProcess;
use crate::support::verify::{start_cluster, start_redlock};
use crate::support::{TestDir, code};
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use serde_json::{Value, json};
use std::fs;

/// Opens the page of the lock `thumbs`, with the permission to force-release it.
fn open_lock(dir: &TestDir, url: &str) -> (ServeProcess, Browser) {
    fs::write(dir.path("token"), TOKEN).unwrap();
    let args = [
        "serve",
        "--url",
        url,
        "--token-file",
        "token",
        "--allow-release",
    ];
    let serve = ServeProcess::start(dir, dir.leasehold(&args));
    let mut browser = Browser::start(dir, VIEWPORT);
    browser.open(&format!("http://{}/#lock=thumbs", serve.address));
    sign_in(&mut browser, TOKEN);
    (serve, browser)
}

fn open_dialog(browser: &mut Browser) {
    browser.wait_until("Boolean(document.getElementById('take').offsetParent)");
    browser
        .evaluate("{ const take = document.getElementById('take'); take.focus(); take.click() }");
}

/// Replaces one of the lock's `permits` holders while the dialog is open, and then confirms it.
fn check_newcomer_keeps_lock(dir: &TestDir, url: &str, permits: usize) {
    let (_serve, mut browser) = open_lock(dir, url);
    let share = format!("--permits=1/{permits}");
    let mut start = |label: &str, state| {
        let mut args = vec![
            "run", "thumbs", "--url", url, "--ttl", "1m", "--label", label,
        ];
        args.extend((permits > 1).then_some(share.as_str()));
        let run = dir.start(label, &[&args[..], &["--", "sleep", "300"]].concat());
        browser.expect_in("#claims tr", &[state, label]);
        run
    };
    let labels = &["first", "second"][..permits];
    let mut named = Vec::from_iter(labels.iter().map(|label| start(label, "Held")));
    let mut newcomer = start("newcomer", "Waiting");
    open_dialog(&mut browser);
    browser.expect_in("#confirm-holders", labels);
    terminate(named.remove(0));
    browser.expect_in("#claims tr", &["Held", "newcomer"]);

    browser.enter("Ann");

    let answer = if named.is_empty() {
        "has another holder now"
    } else {
        "keep their permits (1)"
    };
    browser.expect_in("#answer", &[answer]);
    for mut holder in named {
        assert_eq!(holder.wait().code(), Some(70));
        // One event names only the last holder, and a poll cannot order two that end together.
        browser.expect_in("#own-events .event", &["Revoked", "second"]);
    }
    let inspected = dir.output(&["inspect", "thumbs", "--url", url, "--json"]);
    let lock: Value = serde_json::from_slice(&inspected.stdout).unwrap();
    assert_eq!(
        [&lock["holders"][0]["label"], &lock["holders"][0]["state"]],
        ["newcomer", "live"]
    );
    assert!(!dir.read("serve.err").contains("newcomer"));

    // The next dialog names the newcomer, and so revokes it.
    browser.evaluate("document.getElementById('cancel').click()");
    open_dialog(&mut browser);
    browser.expect_in("#confirm-holders", &["newcomer"]);
    browser.enter("");
    assert_eq!(newcomer.wait().code(), Some(70));
    browser.expect_in("#own-events .event", &["Revoked", "newcomer"]);
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn only_named_holders_are_revoked_on_redis() {
    let server = RedisServer::start();
    check_newcomer_keeps_lock(&TestDir::new(), &server.url(), 2);
}

#[test]
fn only_named_holders_are_revoked_on_cluster() {
    let (_node, url) = start_cluster(&[]);
    check_newcomer_keeps_lock(&TestDir::new(), &format!("{url}?recovery=off"), 2);
}

#[test]
fn only_named_holders_are_revoked_on_redlock() {
    let (_servers, url) = start_redlock();
    check_newcomer_keeps_lock(&TestDir::new(), &url, 1);
}

#[test]
fn only_named_holders_are_revoked_on_postgres() {
    let server = PostgresServer::start();
    check_newcomer_keeps_lock(&TestDir::new(), &server.url(), 2);
}

#[test]
fn detached_hold_gets_event_and_warning_on_sqlite() {
    let dir = TestDir::new();
    assert_eq!(code(&dir.output(&["acquire", "thumbs", "--ttl", "1h"])), 0);
    let (_serve, mut browser) = open_lock(&dir, &dir.url());
    open_dialog(&mut browser);

    browser.enter("Ann");

    browser.expect_in(
        "#answer",
        &["has a detached hold, so it stays taken for up to"],
    );
    browser.expect_in("#own-events", &["Revoked thumbs"]);
    browser.wait_until("document.activeElement.id === 'cancel'");

    browser.enter("");
    open_dialog(&mut browser);
    browser.evaluate("document.getElementById('at-once').click()");
    browser.enter("");

    browser.expect_in("#badges", &["Free"]);
    browser.expect_in("#cancel", &["Close"]);
    browser.enter("");
    browser.wait_until("document.activeElement.id === 'name'");
}

const IS_OPEN: &str = "document.getElementById('confirm').open";

#[test]
fn request_under_way_cannot_be_cancelled_and_names_its_lock() {
    let dir = TestDir::new();
    let server = RedisServer::start();
    let url = server.url();
    for name in ["thumbs", "videos"] {
        assert_eq!(
            code(&dir.output(&["acquire", name, "--url", &url, "--ttl", "1h"])),
            0
        );
    }
    let (_serve, mut browser) = open_lock(&dir, &url);
    open_dialog(&mut browser);
    // A paused Redis would delay the response too, but only until the server's timeout.
    browser.evaluate(
        "{ const real = fetch; const gate = Promise.withResolvers(); window.respond = gate.resolve;
           window.fetch = (url, options) => real(url, options).then((response) =>
             options.method === 'POST' ? gate.promise.then(() => response) : response) }",
    );

    browser.enter("Ann");
    browser.expect_in(
        "#answer",
        &["Force-releasing thumbs", "cannot be cancelled"],
    );
    browser.evaluate("document.getElementById('cancel').click()");
    for kind in ["keyDown", "keyUp"].repeat(2) {
        let escape = json!({"type": kind, "key": "Escape", "windowsVirtualKeyCode": 27});
        browser.call("Input.dispatchKeyEvent", escape);
    }
    browser.evaluate("location.hash = 'lock=videos'");
    browser.expect_in("#name", &["videos"]);

    assert_eq!(browser.evaluate(IS_OPEN), true);
    browser.evaluate("respond()");
    browser.expect_in("#confirm", &["Force-release thumbs?", "thumbs: revoked"]);
    browser.evaluate("document.getElementById('cancel').click()");
    open_dialog(&mut browser);
    browser.expect_in("#confirm-title", &["videos"]);
    assert_eq!(
        browser.evaluate("document.getElementById('answer').textContent"),
        ""
    );
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn back_closes_the_dialog() {
    let dir = TestDir::new();
    assert_eq!(code(&dir.output(&["acquire", "thumbs", "--ttl", "1h"])), 0);
    let (_serve, mut browser) = open_lock(&dir, &dir.url());
    browser.evaluate("location.hash = ''");
    browser.expect(&["Last hour"]);
    browser.evaluate("location.hash = 'lock=thumbs'");
    open_dialog(&mut browser);

    browser.evaluate("history.back()");

    browser.expect(&["Last hour"]);
    assert_eq!(browser.evaluate(IS_OPEN), false);
}

#[test]
fn errors_in_dialog_do_not_replace_token() {
    let dir = TestDir::new();
    assert_eq!(
        code(&dir.output(&["run", "thumbs", "--min-hold", "1h", "--", "true"])),
        0
    );
    let (_serve, mut browser) = open_lock(&dir, &dir.url());
    let kept_token = "sessionStorage.getItem('leasehold-token')";
    open_dialog(&mut browser);

    browser.enter("");
    browser.expect_in("#answer", &["enter your name"]);
    assert_eq!(
        browser.evaluate("document.getElementById('token-again').hidden"),
        true
    );

    browser.evaluate("sessionStorage.setItem('leasehold-token', 'outdated')");
    browser.enter("Ann");
    browser.wait_until("document.activeElement.id === 'confirm-token'");
    browser.enter("mistyped");
    browser.wait_until("document.getElementById('confirm-token').value === ''");
    assert_eq!(browser.evaluate(kept_token), "outdated");

    browser.enter(TOKEN);
    browser.expect_in("#answer", &["--min-hold had closed it"]);
    assert_eq!(browser.evaluate(kept_token), TOKEN);
    assert_eq!(dir.inspect("thumbs")["holders"], Value::Array(vec![]));
}
