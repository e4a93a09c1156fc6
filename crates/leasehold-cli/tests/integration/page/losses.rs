//! Losses that only the holder knows about.

use super::{Site, open};
use std::io::Write;
use std::process::Stdio;

#[test]
fn the_lost_locks_of_an_agent_and_of_a_run_with_several_names_are_shown() {
    let site = Site::new();
    let served = site.serve(&[]);
    let mut browser = open(&site, &served);
    let mut command = site.place.leasehold(&["agent"]);
    command.env("LEASEHOLD_URL", site.redis.url()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut agent = command.spawn().unwrap();
    let mut requests = agent.stdin.take().unwrap();
    let mut request = |line: &str| writeln!(requests, "{line}").unwrap();
    let words = ["run", "left", "right", "--ttl", "20s", "--max-hold", "1s", "--", "sleep", "600"];
    let mut run = site.start("both", &words);

    request(r#"{"id":1,"do":"hello","version":2}"#);
    request(r#"{"id":2,"do":"acquire","name":"capped"}"#);
    browser.expect_in("#locks", &["capped"]);
    request(r#"{"id":3,"do":"check","hold":2,"max_hold_ms":100}"#);

    assert_eq!(run.end().code(), Some(70));
    for event in ["Lost capped", "Lost left", "Lost right"] {
        browser.expect_in("#events .event", &[event]);
    }
    drop(requests);
    agent.wait().unwrap();
}
