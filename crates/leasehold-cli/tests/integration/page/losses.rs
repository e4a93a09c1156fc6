//! Losses that only the holder knows about.

use super::{TestEnv, open_dashboard};
use std::io::Write;
use std::process::Stdio;

#[test]
fn losses_of_agent_and_of_multi_lock_run_are_shown() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    let mut command = env.dir.leasehold(&["agent"]);
    command
        .env("LEASEHOLD_URL", env.redis.url())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut agent = command.spawn().unwrap();
    let mut stdin = agent.stdin.take().unwrap();
    let mut request = |line: &str| writeln!(stdin, "{line}").unwrap();
    let args = [
        "run",
        "left",
        "right",
        "--ttl",
        "20s",
        "--max-hold",
        "1s",
        "--",
        "sleep",
        "600",
    ];
    let mut run = env.start("both", &args);

    request(r#"{"id":1,"do":"hello","version":2}"#);
    request(r#"{"id":2,"do":"acquire","name":"capped"}"#);
    browser.expect_in("#locks", &["capped"]);
    request(r#"{"id":3,"do":"check","hold":2,"max_hold_ms":100}"#);

    assert_eq!(run.wait().code(), Some(70));
    for event in ["Lost capped", "Lost left", "Lost right"] {
        browser.expect_in("#events .event", &[event]);
    }
    drop(stdin);
    agent.wait().unwrap();
}
