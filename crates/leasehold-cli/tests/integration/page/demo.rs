//! The dashboard of `leasehold demo --dashboard`.

use super::VIEWPORT;
use crate::demo::{assert_exited, assert_no_files, demo};
use crate::support::browser::Browser;
use crate::support::{TestDir, children, wait_for};

#[test]
fn live_lock_is_shown_until_the_demo_is_interrupted() {
    let dir = TestDir::new();
    let args = ["--dashboard", "--listen", "127.0.0.1:0", "--stock", "30"];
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
    browser.expect_in("#locks tr", &["leasehold-demo:", "Held", "leasehold demo"]);
    browser.evaluate("document.querySelector('#locks a').click()");
    browser.expect_in("#claims", &["Held", "Waiting"]);
    assert_eq!(browser.errors, Vec::<String>::new());

    let started = children(process.pid());
    process.signal("INT");
    assert_eq!(process.wait().code(), Some(130));
    assert_exited(&started);
    assert_no_files(&dir);
}
