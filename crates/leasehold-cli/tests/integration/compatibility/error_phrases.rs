//! The phrases that released clients read in the agent's errors, and the codes that replace them.
//!
//! Clients up to 0.10.0 know no `code`, so rewording one of these phrases changes what they do.

use crate::compatibility::agent::Session;
use crate::support::TestDir;
use crate::support::agent::Agent;
use crate::support::server::Server;
use leasehold_testkit::sentinel::{PRIMARY_NAME, Sentinel};
use regex::Regex;
use serde_json::{Value, json};

/// Python's locks for redis-py wait for such a key to disappear.
const WRONG_KEY_TYPE: &str = "key of another kind";

/// After these two, Python's locks for redis-py work without the agent.
const NO_PERMISSION: &str = "no permission";
const PASSWORD_MISSING: &str = "the URL has none";

/// Java shortens a TTL that it has chosen itself to the limit in the two groups.
const TTL_LIMIT: &str = r"is longer than ([0-9.]+)(m?s)\b.*max_ttl";

#[test]
fn errors_keep_their_phrases_and_have_codes() {
    let dir = TestDir::new();
    let servers = [(); 3].map(|()| Server::start(&dir, &[]));
    let sentinel = Sentinel::start(servers[0].port());
    for server in &servers {
        server.query("HSET app:hash field value");
        server.query("ACL SETUSER limited on >right +@all allchannels ~* -evalsha -eval");
    }

    let [a, b, c] = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));
    let urls = |login: &str| {
        [
            format!("redis://{login}{a}?prefix=app:"),
            format!("redlock://{login}{a},{b},{c}?prefix=app:"),
            format!(
                "redis+sentinel://{login}127.0.0.1:{}/{PRIMARY_NAME}?prefix=app:",
                sentinel.port
            ),
        ]
    };

    check_unknown_requests(&dir);
    check_ttl_limits(&dir, &format!("redlock://{a},{b},{c}"));

    for url in urls("") {
        let response = first_error(&dir, &url, "hash");
        assert_error(&response, "config", WRONG_KEY_TYPE, Some("wrong_key_type"));
    }
    for url in urls("limited:right@") {
        let response = first_error(&dir, &url, "a");
        assert_error(
            &response,
            "permission",
            NO_PERMISSION,
            Some("no_permission"),
        );
    }

    // A wrong password must not look like one of the other two denials.
    for url in urls("limited:wrong@") {
        let response = first_error(&dir, &url, "a");
        assert_error(&response, "permission", "", None);
        assert!(!message(&response).contains(NO_PERMISSION), "{response}");
        assert!(!message(&response).contains(PASSWORD_MISSING), "{response}");
    }

    for server in &servers {
        server.query("CONFIG SET requirepass secret");
    }
    let cluster = format!("redis+cluster://{a},{b}");
    for url in urls("").into_iter().chain([cluster]) {
        let response = first_error(&dir, &url, "a");
        assert_error(
            &response,
            "permission",
            PASSWORD_MISSING,
            Some("password_missing"),
        );
    }

    // A Python client supplies its credentials, and may have a user name but no password.
    let url = format!("redis://limited@{a}");
    let agent = Agent::start(&dir, "memory:");
    let mut connection = agent.connect(json!({"url": url, "credentials": "id"}));
    connection.request("credentials", json!({"url": url}));
    let response = connection.request("acquire", json!({"name": "a", "wait_ms": 5000}));
    assert_error(
        &response,
        "permission",
        PASSWORD_MISSING,
        Some("password_missing"),
    );
}

/// Returns the response to `hello` if that fails, and otherwise the one to an `acquire`.
fn first_error(dir: &TestDir, url: &str, name: &str) -> Value {
    let mut agent = Agent::start(dir, url);
    if agent.hello.get("error").is_some() {
        return agent.hello.clone();
    }
    agent.request("acquire", json!({"name": name, "wait_ms": 5000}))
}

/// All clients conclude from these errors that the agent is too old for a request.
fn check_unknown_requests(dir: &TestDir) {
    let (mut session, _agent) = Session::start(dir);
    session.hello(json!({}));

    // The Python client of 0.1.0 expects this phrase at the start.
    let response = session.request("transfer", json!({}));
    assert_error(&response, "config", "unknown variant", Some("unknown_op"));
    assert!(
        message(&response).starts_with("unknown variant"),
        "{response}"
    );

    let response = session.request("acquire", json!({"name": "a", "local_queue": false}));
    assert_error(
        &response,
        "config",
        "unknown field `local_queue`",
        Some("unknown_field"),
    );
    assert_eq!(response["field"], "local_queue");

    let response = session.request("acquire", json!({"names": ["a", "b"], "shared": true}));
    assert_error(
        &response,
        "config",
        "several locks at once are mutexes",
        None,
    );

    let mut agent = Agent::start(dir, "memory:");
    let response = agent.request("acquire", json!({"names": ["a", "b"], "permits": [1, 2]}));
    assert_error(
        &response,
        "config",
        "several locks at once are mutexes",
        None,
    );

    let response = agent.request("resume", json!({"ticket": "t", "priority": 1}));
    assert_error(
        &response,
        "config",
        "unknown field `priority`",
        Some("unknown_field"),
    );
    assert_eq!(response["field"], "priority");

    // A known field of the wrong type is a mistake, whatever the agent's version.
    let response = agent.request("acquire", json!({"name": 7}));
    assert_error(&response, "config", "", None);
}

fn check_ttl_limits(dir: &TestDir, redlock: &str) {
    let pattern = Regex::new(TTL_LIMIT).unwrap();

    for (max_ttl_ms, number, unit) in [(90_000, "90", "s"), (4500, "4.5", "s"), (900, "900", "ms")]
    {
        let url = format!("{redlock}?max_ttl={max_ttl_ms}ms&prefix={max_ttl_ms}:");
        let request = json!({"name": "a", "ttl_ms": 100_000, "wait_ms": 5000});
        let response = Agent::start(dir, &url).request("acquire", request);

        assert_error(&response, "config", "", Some("ttl_too_long"));
        assert_eq!(response["max_ttl_ms"], max_ttl_ms);
        let limit = pattern.captures(message(&response)).expect(TTL_LIMIT);
        assert_eq!((&limit[1], &limit[2]), (number, unit));
    }
}

#[track_caller]
fn assert_error(response: &Value, kind: &str, phrase: &str, code: Option<&str>) {
    assert_eq!(response["error"], kind, "{response}");
    assert!(message(response).contains(phrase), "{response}");
    assert_eq!(
        response.get("code"),
        code.map(Value::from).as_ref(),
        "{response}"
    );
}

fn message(response: &Value) -> &str {
    response["message"].as_str().unwrap_or_default()
}
