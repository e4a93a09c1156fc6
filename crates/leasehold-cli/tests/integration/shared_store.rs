//! Two hosts can see whether they share their locks, and settings that split them fail or warn.

use crate::support::agent::Agent;
use crate::support::server::Server;
use crate::support::verify::start_cluster;
use crate::support::{Process, TestDir, code, err, out, wait_for, wait_for_file};
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use serde_json::json;
use std::process::Output;

const FALLBACK_WARNING: &str = "other clients use this Redis with a fallback";

/// Returns the messages of a successful run.
fn run_messages(url: &str, environment: &str) -> String {
    let output = run_job(url, environment);
    assert_eq!(code(&output), 0, "{url} {environment}: {output:?}");
    err(&output)
}

fn run_error(url: &str, environment: &str) -> String {
    let output = run_job(url, environment);
    assert_eq!(code(&output), 64, "{url} {environment}: {output:?}");
    err(&output)
}

/// `environment` has words of the form `NAME=VALUE`.
fn run_job(url: &str, environment: &str) -> Output {
    let dir = TestDir::new();
    let mut command = dir.leasehold(&["run", "job", "-q", "--url", url, "--", "true"]);
    for name in ["PGDATABASE", "PGUSER", "PGSERVICE"] {
        command.env_remove(name);
    }
    command.envs(
        environment
            .split(' ')
            .filter_map(|word| word.split_once('=')),
    );

    command.output().unwrap()
}

fn doctor_report(url: &str) -> String {
    out(&TestDir::new().output(&["doctor", "--url", url]))
}

fn first_grant(url: &str) -> String {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, url);
    let grant = agent.acquire(json!({"name": "other"}));
    grant.to_string()
}

#[test]
fn inspect_names_redis_by_its_id_and_hides_the_password() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    server.query("ACL SETUSER app on >hunter2 ~* +@all");
    let info = server.query("INFO server");
    let id = info
        .lines()
        .find_map(|line| line.strip_prefix("run_id:"))
        .unwrap();
    let address = format!("127.0.0.1:{}", server.port());
    let url = format!("redis://app:hunter2@{address}/3?prefix=shop:");

    let output = dir.output(&["inspect", "a", "--url", &url]);

    let location = format!("Redis at {address} (ID {id}), database 3, prefix \"shop:\"");
    assert_eq!(out(&output), "a: free\n");
    assert_eq!(
        err(&output),
        format!("leasehold: locks are in {location}\n")
    );
    assert_eq!(
        err(&dir.output(&["inspect", "a", "--quiet", "--url", &url])),
        ""
    );
}

#[test]
fn doctor_names_the_database_that_the_user_selects() {
    let server = PostgresServer::start();
    server.query("CREATE ROLE shop LOGIN");
    server.query("CREATE DATABASE shop OWNER shop");
    let id = &server.query("SELECT system_identifier FROM pg_control_system()")[0];

    let report = doctor_report(&format!("postgres://shop@127.0.0.1:{}", server.port()));

    assert!(
        report.contains(&format!("(ID {id}), database \"shop\"")),
        "{report}"
    );
}

#[test]
fn doctor_names_the_database_of_a_server_that_hides_its_id() {
    let server = PostgresServer::start();
    server.query("CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE postgres TO app");
    server.query("REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC");

    let report = doctor_report(&server.url().replace("postgres@", "app@"));

    assert!(
        report.contains(&format!(":{}, database \"postgres\"", server.port())),
        "{report}"
    );
}

#[test]
fn libpq_variable_matters_only_if_it_selects_other_locks() {
    let server = PostgresServer::start();
    server.query("CREATE ROLE shop LOGIN SUPERUSER");
    let messages = |url: &str, environment| {
        let url = url.replace("HOST", &format!("127.0.0.1:{}", server.port()));
        run_messages(&url, environment)
    };

    let url = format!("postgres://postgres@127.0.0.1:{}", server.port());
    assert!(run_error(&url, "PGDATABASE=shop").contains("PGDATABASE is set, but"));

    for (url, environment) in [
        ("postgres://postgres@HOST/", "PGSERVICE=shop"),
        ("postgres://HOST", "PGUSER=shop"),
    ] {
        let text = messages(url, environment);
        let warning = environment.replace("=shop", " is set, but");
        assert_eq!(text.matches(&warning).count(), 1, "{text}");
    }

    for (url, environment) in [
        (
            "postgres://HOST/postgres",
            "PGDATABASE=shop PGUSER=shop PGSERVICE=shop",
        ),
        ("postgres://HOST?dbname=postgres", "PGDATABASE=shop"),
        ("postgres://HOST?application_name=${HOSTNAME}", ""),
        ("postgres://HOST", "PGDATABASE=postgres PGUSER=shop"),
        ("postgres://HOST", "PGDATABASE= PGSERVICE= PGUSER=postgres"),
        ("postgres://postgres@HOST", "PGUSER=shop"),
        ("postgres://HOST?user=postgres", "PGUSER=shop"),
        (&TestDir::new().url(), "PGDATABASE=shop"),
    ] {
        assert_eq!(messages(url, environment), "", "{url} {environment}");
    }
}

#[test]
fn bare_variable_in_a_prefix_gets_a_warning() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);

    let text = run_messages(&format!("{}&prefix=$STAGE:", server.url()), "");

    assert_eq!(text.matches("contains $NAME").count(), 1, "{text}");
}

#[test]
fn redis_user_with_a_blank_password_logs_in() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    server.query("ACL SETUSER app on nopass ~* &* +@all");
    let url_of = |user: &str| server.url().replace("//", &format!("//{user}:@"));

    assert_eq!(run_messages(&url_of("default"), ""), "");
    server.query("ACL SETUSER default off");
    assert_eq!(run_messages(&url_of("app"), ""), "");
}

#[test]
fn placeholder_is_an_error_unless_it_is_a_password_or_escaped() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    server.query("ACL SETUSER app on >${x} >$(x) >$x ~* +@all");
    let url = format!("{}?prefix=${{STAGE}}:", server.plain_url());

    for text in [
        run_error(&url, ""),
        run_error(&format!("{}?prefix=$(STAGE):", server.plain_url()), ""),
        run_error(&url, "LEASEHOLD_FALLBACK=local-unsafe"),
        run_error(
            &server.url(),
            "LEASEHOLD_FALLBACK=postgres://127.0.0.1:1/${DB}",
        ),
        err(&dir.output(&["doctor", "--url", &url])),
        err(&dir.output(&["agent", "--url", &url])),
    ] {
        assert_eq!(text.matches("unexpanded").count(), 1, "{text}");
    }

    for options in [
        "prefix={tag}:",
        "prefix=a$:",
        "prefix=%24{tag}",
        "prefix=%24(tag)&recovery=off",
        "prefix=%24tag&recovery=off",
        "prefix=a$1(b)&recovery=off",
        "user=app&password=${x}",
        "user=app&password=$(x)",
        "user=app&password=$x",
    ] {
        assert_eq!(
            run_messages(&format!("{}?{options}", server.plain_url()), ""),
            ""
        );
    }
    assert_eq!(
        run_messages(&server.url().replace("//", "//app:${x}@"), ""),
        ""
    );
    let odd_home = format!("HOME={}", dir.path("${x}").display());
    assert_eq!(run_messages("sqlite:", &odd_home), "");
}

#[test]
fn agent_variable_fails_only_if_no_store_is_named() {
    let dir = TestDir::new();
    std::fs::create_dir(dir.path("home")).unwrap();
    let fails = |line: &str, socket: &str| {
        let mut command = dir.leasehold(&line.split(' ').collect::<Vec<_>>());
        command
            .env_remove("LEASEHOLD_URL")
            .env("LEASEHOLD_AGENT", socket);
        err(&command.output().unwrap()).contains("LEASEHOLD_AGENT is set")
    };

    for line in ["run a --quiet -- true", "inspect a", "doctor"] {
        assert!(fails(line, "agent.sock"), "{line}");
    }

    assert!(!fails("run a -- true", ""));
    assert!(!fails("run a --url sqlite: -- true", "agent.sock"));
    assert!(!fails("agent", "agent.sock"));
    assert_eq!(run_messages(&dir.url(), "LEASEHOLD_AGENT=agent.sock"), "");
}

#[test]
fn missing_fallback_warns_while_others_are_connected() {
    let dir = TestDir::new();
    let database = PostgresServer::start();
    let redis = Server::start(&dir, &[]);
    let url = redis.plain_url();
    let with_fallback = format!("LEASEHOLD_FALLBACK={}", database.url());
    assert_eq!(run_messages(&url, &with_fallback), "");
    assert_eq!(run_messages(&url, ""), "", "the other client has exited");

    // This client stays connected, and holds no lock.
    let _idle = dir.start(
        "idle",
        &["watch", "a", "--url", &url, "--fallback", &database.url()],
    );
    wait_for("the client", || {
        dir.read("idle.out").contains("none").then_some(())
    });

    for text in [
        run_messages(&url, ""),
        run_messages(&url, "LEASEHOLD_FALLBACK=local-unsafe"),
        err(&dir.output(&["inspect", "a", "--url", &url])),
        doctor_report(&url),
        first_grant(&url),
    ] {
        assert_eq!(text.matches(FALLBACK_WARNING).count(), 1, "{text}");
    }

    assert_eq!(run_messages(&url, &with_fallback), "");
    assert_eq!(run_messages(&format!("{url}?db=1"), ""), "");
    assert_eq!(run_messages(&format!("{url}?prefix=other:"), ""), "");

    // This user may not read the keys of clients with a fallback.
    redis.query("ACL SETUSER app on >secret ~leasehold:[^f]* +@all -pubsub");
    assert_eq!(run_messages(&url.replace("//", "//app:secret@"), ""), "");
}

#[test]
fn missing_fallback_is_noticed_on_cluster_and_redlock() {
    let dir = TestDir::new();
    let database = PostgresServer::start();
    let (node, cluster) = start_cluster(&[]);
    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));
    let redlock = format!("redlock://{}", hosts.join(","));

    for (name, url, server) in [
        ("cluster", cluster, &node),
        ("redlock", redlock, &servers[0]),
    ] {
        assert_eq!(run_messages(&url, ""), "");
        let fallback = format!("{}?lock_schema={name}", database.url());
        let mut holder = dir.start(
            name,
            &[
                "run",
                "a",
                "--url",
                &url,
                "--fallback",
                &fallback,
                "--",
                "sleep",
                "60",
            ],
        );
        wait_for("the holder's registry", || {
            server
                .keys()
                .concat()
                .contains("fallback:\u{1}clients")
                .then_some(())
        });

        let text = run_messages(&url, "");

        assert_eq!(text.matches(FALLBACK_WARNING).count(), 1, "{name}: {text}");
        let rival = dir.output(&["run", "a", "--url", &url, "--", "true"]);
        assert_eq!(code(&rival), 64, "{name}: {rival:?}");
        holder.signal("TERM");
        holder.wait();
    }
}

#[test]
fn clients_of_all_schemas_are_advised_the_same_one() {
    let server = PostgresServer::start();
    let url = |schema: &str| format!("{}?schema={schema}", server.url());
    assert_eq!(run_messages(&url("shop"), ""), "");

    for (schemas, advised) in [
        (["billing", "shop"], "billing"),
        (["leasehold", "billing"], "leasehold"),
    ] {
        for url in schemas.map(url) {
            for text in [run_messages(&url, ""), doctor_report(&url)] {
                assert!(text.contains(&format!("lock_schema={advised} ")), "{text}");
            }
        }
    }
}

/// Holds the lock of [`run_job`] until the returned process ends.
fn hold_job(dir: &TestDir, options: &[&str]) -> Process {
    let command = ["--", "sh", "-c", "touch up; exec sleep 300"];
    let holder = dir.start("holder", &[&["run", "job"], options, &command].concat());
    wait_for_file(&dir.path("up"));
    holder
}

fn stop(mut holder: Process) {
    holder.signal("TERM");
    holder.wait();
}

#[test]
fn missing_fallback_fails_only_for_a_lock_that_others_hold() {
    let dir = TestDir::new();
    let database = PostgresServer::start();
    let redis = Server::start(&dir, &[]);
    let url = redis.plain_url();
    let holder = hold_job(&dir, &["--url", &url, "--fallback", &database.url()]);

    for environment in ["", "LEASEHOLD_FALLBACK=local-unsafe"] {
        assert!(run_error(&url, environment).contains("configure the same fallback"));
    }
    let with_cooldown = [
        "run",
        "job",
        "--url",
        &url,
        "--min-hold",
        "1h",
        "--",
        "true",
    ];
    assert_eq!(code(&dir.output(&with_cooldown)), 64);

    assert_eq!(
        out(&dir.output(&["inspect", "job", "--url", &url])),
        "job: free\n"
    );
    assert_eq!(
        code(&dir.output(&["run", "other", "--url", &url, "--", "true"])),
        0
    );
    assert_eq!(run_messages(&format!("{url}?prefix=other:"), ""), "");
    stop(holder);
    run_messages(&url, "");
}

#[test]
fn other_schema_fails_only_for_a_lock_that_is_in_use_there() {
    let server = PostgresServer::start();
    let url = |options: &str| server.url() + options;

    for (theirs, ours) in [
        ("", "?schema=public"),
        ("?schema=public", ""),
        ("", "?schema=shop"),
        ("?schema=shop", ""),
    ] {
        let dir = TestDir::new();
        let holder = hold_job(&dir, &["--url", &url(theirs)]);

        assert!(run_error(&url(ours), "").contains("this lock is in use in the schema"));

        let other = dir.output(&["run", "other", "--url", &url(ours), "--", "true"]);
        assert_eq!(code(&other), 0);
        let own = ours.strip_prefix("?schema=").unwrap_or("leasehold");
        assert_eq!(run_messages(&url(&format!("?lock_schema={own}")), ""), "");
        stop(holder);
        run_messages(&url(ours), "");
    }

    // The record of an expired hold stays in its table.
    TestDir::new().output(&["acquire", "job", "--ttl", "1s", "--url", &url("")]);
    wait_for("the expiry", || {
        (code(&run_job(&url("?schema=public"), "")) == 0).then_some(())
    });
}
