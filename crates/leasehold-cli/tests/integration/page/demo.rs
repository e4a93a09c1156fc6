//! The dashboard of `leasehold demo --dashboard`.

use super::VIEWPORT;
use crate::demo::{assert_exited, assert_no_files, demo};
use crate::support::browser::Browser;
use crate::support::{TestDir, children, wait_for};

#[test]
fn hand_offs_and_losses_are_shown_until_an_interrupt() {
    let dir = TestDir::new();
    let args = ["--dashboard", "--listen", "127.0.0.1:0", "--stock", "12"];
    let mut process = dir.start_command("demo", demo(&dir, &args));
    wait_for("the last sale", || {
        dir.read("demo.out")
            .contains("and a fence...")
            .then_some(())
    });
    let url = wait_for("the dashboard's address", || {
        let text = dir.read("demo.err");
        Some(
            text.split_once("the dashboard is at ")?
                .1
                .split_once('\n')?
                .0
                .to_owned(),
        )
    });

    let mut browser = Browser::start(&dir, VIEWPORT);
    browser.open(&url);
    browser.expect_in("#name", &["leasehold-demo:"]);
    browser.expect_in("#claims", &["Held", "Waiting", "buyer 1", "buyer 4"]);

    browser.expect_in("#past tr", &["buyer 2 (gets killed)", "Lost (expired)"]);
    browser.expect_in("#past tr", &["buyer 3 (gets paused)", "Lost (expired)"]);
    browser.expect_in("#past tr", &["buyer 1", "Released"]);
    browser.expect_in("#past tr", &["buyer 4", "Released"]);

    // At least eight items are sold before the pause, and a stall may hide a few of those holds.
    let timeline = browser.evaluate("document.querySelector('#past tbody').innerText");
    let timeline = timeline.as_str().unwrap();
    assert!(timeline.matches("Released").count() >= 5, "{timeline}");
    assert!(!timeline.contains("Unknown"), "{timeline}");

    browser.evaluate("document.querySelector('h1 a').click()");
    browser.expect_in("#locks tr", &["leasehold-demo:", "Held", "buyer"]);
    assert_eq!(browser.errors, Vec::<String>::new());

    let started = children(process.pid());
    process.signal("INT");
    assert_eq!(process.wait().code(), Some(130));
    assert_exited(&started);
    assert_no_files(&dir);
}
