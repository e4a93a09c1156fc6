//! The codes of the agent's errors, by which clients decide.

use crate::support::TestDir;
use crate::support::agent::Agent;
use crate::support::server::Server;
use leasehold_testkit::sentinel::{PRIMARY_NAME, Sentinel};
use serde_json::{Value, json};

#[test]
fn store_errors_have_codes() {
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

    check_ttl_limits(&dir, &format!("redlock://{a},{b},{c}"));

    for url in urls("") {
        let response = first_error(&dir, &url, "hash");
        assert_error(&response, "config", Some("wrong_key_type"));
    }
    for url in urls("limited:right@") {
        let response = first_error(&dir, &url, "a");
        assert_error(&response, "permission", Some("no_permission"));
    }

    // A wrong password must not look like one of the other two denials.
    for url in urls("limited:wrong@") {
        let response = first_error(&dir, &url, "a");
        assert_error(&response, "permission", None);
    }

    for server in &servers {
        server.query("CONFIG SET requirepass secret");
    }
    let cluster = format!("redis+cluster://{a},{b}");
    for url in urls("").into_iter().chain([cluster]) {
        let response = first_error(&dir, &url, "a");
        assert_error(&response, "permission", Some("password_missing"));
    }

    // A Python client supplies its credentials, and may have a user name but no password.
    let url = format!("redis://limited@{a}");
    let agent = Agent::start(&dir, "memory:");
    let mut connection = agent.connect(json!({"url": url, "credentials": "id"}));
    connection.request("credentials", json!({"url": url}));
    let response = connection.request("acquire", json!({"name": "a", "wait_ms": 5000}));
    assert_error(&response, "permission", Some("password_missing"));
}

#[test]
fn only_unknown_requests_and_fields_have_codes() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, "memory:");

    let response = agent.request("transfer", json!({}));
    assert_error(&response, "config", Some("unknown_op"));

    for (verb, request) in [
        ("acquire", json!({"name": "a", "priority": 1})),
        ("resume", json!({"ticket": "t", "priority": 1})),
    ] {
        let response = agent.request(verb, request);
        assert_error(&response, "config", Some("unknown_field"));
        assert_eq!(response["field"], "priority");
    }

    // A newer agent would reject these too.
    for request in [
        json!({"names": ["a", "b"], "permits": [1, 2]}),
        json!({"name": 7}),
    ] {
        assert_error(&agent.request("acquire", request), "config", None);
    }
}

/// Returns the response to `hello` if that fails, and otherwise the one to an `acquire`.
fn first_error(dir: &TestDir, url: &str, name: &str) -> Value {
    let mut agent = Agent::start(dir, url);
    if agent.hello.get("error").is_some() {
        return agent.hello.clone();
    }
    agent.request("acquire", json!({"name": name, "wait_ms": 5000}))
}

fn check_ttl_limits(dir: &TestDir, redlock: &str) {
    for max_ttl_ms in [90_000, 4500, 900] {
        let url = format!("{redlock}?max_ttl={max_ttl_ms}ms&prefix={max_ttl_ms}:");
        let request = json!({"name": "a", "ttl_ms": 100_000, "wait_ms": 5000});
        let response = Agent::start(dir, &url).request("acquire", request);

        assert_error(&response, "config", Some("ttl_too_long"));
        assert_eq!(response["max_ttl_ms"], max_ttl_ms);
    }
}

#[track_caller]
fn assert_error(response: &Value, kind: &str, code: Option<&str>) {
    assert_eq!(response["error"], kind, "{response}");
    assert!(response["message"].is_string(), "{response}");
    assert_eq!(
        response.get("code"),
        code.map(Value::from).as_ref(),
        "{response}"
    );
}
