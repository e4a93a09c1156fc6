//! `leasehold serve` exports holders and waiters, and reports an outage instead of blocking.

use crate::support::metrics::ServeProcess;
use crate::support::server::Server;
use crate::support::{Process, TestDir, code, err, wait_for};
use leasehold_testkit::redis::RedisServer;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

/// Well below the scrape timeout of Prometheus, which is 10 s.
const MAX_DELAY: Duration = Duration::from_secs(8);

struct TestEnv {
    dir: TestDir,
    url: String,
}

impl TestEnv {
    fn leasehold(&self, args: &[&str]) -> Command {
        let mut command = self.dir.leasehold(args);
        command.env("LEASEHOLD_URL", &self.url);
        command
    }

    fn start(&self, name: &str, args: &[&str]) -> Process {
        self.dir.start_command(name, self.leasehold(args))
    }

    fn serve(&self, args: &[&str]) -> ServeProcess {
        ServeProcess::start(&self.dir, self.leasehold(&[&["serve"], args].concat()))
    }
}

fn check_lock_metrics(url: &str, dir: TestDir) {
    let env = TestEnv {
        dir,
        url: url.into(),
    };
    let mut serve = env.serve(&[]);
    let empty = serve.metrics();
    assert_eq!(
        (
            empty.get("leasehold_store_up"),
            empty.get("leasehold_store_resources")
        ),
        (1.0, 0.0)
    );
    assert_eq!(empty.get("leasehold_attempts_total"), 0.0);
    assert_eq!(empty.find("leasehold_success_ratio", None), None);
    let mut holder = env.start(
        "holder",
        &["run", "order 1: é", "--ttl", "30s", "--", "sleep", "300"],
    );
    wait_for("the holder", || {
        serve
            .metrics()
            .for_lock("leasehold_resource_held", "order 1: é")
    });
    let mut waiters = Vec::new();
    for count in 1..=4_u32 {
        waiters.push(env.start(
            &format!("waiter{count}"),
            &["run", "order 1: é", "--", "true"],
        ));
        let is_counted = || {
            serve
                .metrics()
                .for_lock("leasehold_resource_waiters", "order 1: é")
                .filter(|&value| value == f64::from(count))
        };
        wait_for("one more waiter", is_counted);
        let metrics = serve.metrics();
        assert_eq!(
            metrics.for_lock("leasehold_resource_waiters", "order 1: é"),
            Some(count.into())
        );
        assert_eq!(
            metrics.for_lock("leasehold_resource_held", "order 1: é"),
            Some(1.0)
        );
        assert_eq!(
            (
                metrics.get("leasehold_store_holders"),
                metrics.get("leasehold_store_waiters")
            ),
            (1.0, count.into())
        );
    }
    let metrics = serve.metrics();
    let lease_left = metrics
        .for_lock("leasehold_resource_lease_left_seconds", "order 1: é")
        .unwrap();
    assert!(lease_left > 10.0 && lease_left <= 30.0, "{lease_left}");
    let held = metrics
        .for_lock("leasehold_resource_hold_seconds", "order 1: é")
        .unwrap();
    let waited = metrics
        .for_lock("leasehold_resource_wait_seconds", "order 1: é")
        .unwrap();
    assert!(
        waited > 0.0 && held >= waited,
        "held {held}, waited {waited}"
    );
    holder.signal("TERM");
    holder.wait();
    for waiter in &mut waiters {
        assert_eq!(waiter.wait().code(), Some(0));
    }
    wait_for("no locks", || {
        (serve.metrics().get("leasehold_store_resources") == 0.0).then_some(())
    });
    assert_eq!(
        serve
            .metrics()
            .for_lock("leasehold_resource_held", "order 1: é"),
        None,
        "a free lock has no series"
    );
    assert!(serve.stop("TERM") < MAX_DELAY);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn holders_and_waiters_are_exported_on_redis() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    check_lock_metrics(&server.url(), dir);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn holders_and_waiters_are_exported_on_redlock() {
    let dir = TestDir::new();
    let servers = [0; 3].map(|_| Server::start(&dir, &[]));
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));
    check_lock_metrics(&format!("redlock://{}", hosts.join(",")), dir);
}

#[test]
fn holders_and_waiters_are_exported_on_sqlite() {
    let dir = TestDir::new();
    check_lock_metrics(&dir.url(), dir);
}

#[test]
fn force_release_now_counts_as_loss_but_release_does_not() {
    let dir = TestDir::new();
    let env = TestEnv {
        url: dir.url(),
        dir,
    };
    let serve = env.serve(&[]);
    let run = |args: &[&str]| env.leasehold(args).output().unwrap();
    let metric = |name, cause| serve.metrics().find(name, cause);
    let mut released = env.start(
        "released",
        &["run", "a", "--ttl", "5m", "--", "sleep", "300"],
    );
    run(&["acquire", "b", "--ttl", "1h"]);
    for name in ["a", "b"] {
        wait_for(name, || {
            metric("leasehold_resource_ran_out_total", Some(("resource", name)))
        });
    }

    released.signal("TERM");
    released.wait();
    assert_eq!(code(&run(&["release", "b", "--force", "--now"])), 0);

    let revoked = || metric("leasehold_store_losses_total", Some(("cause", "revoked")));
    wait_for("the count", || (revoked() == Some(1.0)).then_some(()));
    assert_eq!(metric("leasehold_store_ran_out_total", None), Some(1.0));
    assert_eq!(run(&["list", "--json"]).stdout.trim_ascii(), b"[]");
}

#[test]
fn kill_or_timeout_counts_as_crash_but_failure_does_not() {
    let dir = TestDir::new();
    let env = TestEnv {
        url: dir.url(),
        dir,
    };
    let serve = env.serve(&[]);
    let start = |name: &str, last_step: &str| {
        let script = format!("until [ -e go ]; do sleep 0.1; done; {last_step}");
        env.start(
            name,
            &["run", name, "--ttl", "5m", "--", "sh", "-c", &script],
        )
    };
    let endings = [
        ("failed", "exit 1"),
        ("piped", "exit 141"),
        ("killed", "kill -KILL $$"),
        ("in-shell", "sh -c 'kill -KILL $$'; exit $?"),
    ];
    let mut runs = endings.map(|(name, last_step)| start(name, last_step));
    for (name, _) in endings {
        wait_for(name, || {
            serve
                .metrics()
                .for_lock("leasehold_resource_ran_out_total", name)
        });
    }
    let crashed = || {
        serve
            .metrics()
            .find("leasehold_store_losses_total", Some(("cause", "crashed")))
    };

    std::fs::write(env.dir.path("go"), "").unwrap();

    assert_eq!(
        runs.each_mut().map(|run| run.wait().code()),
        [1, 141, 137, 137].map(Some)
    );
    wait_for("the killed commands", || {
        (crashed() == Some(2.0)).then_some(())
    });
    // A hold that no poll has seen is not counted.
    let args = [
        "run",
        "slow",
        "--ttl",
        "5m",
        "--max-runtime",
        "2500ms",
        "--",
        "sleep",
        "300",
    ];
    wait_for("the timeout", || {
        assert_eq!(env.start("slow", &args).wait().code(), Some(124));
        (crashed() > Some(2.0)).then_some(())
    });
}

#[test]
fn pattern_and_max_limit_exported_locks() {
    let dir = TestDir::new();
    let env = TestEnv {
        url: dir.url(),
        dir,
    };
    let acquire_args = |name: &str| {
        [
            "acquire".to_owned(),
            name.to_owned(),
            "--ttl".into(),
            "1h".into(),
        ]
    };

    for name in ["a:1", "a:2", "a:3", "b:1"] {
        let args = acquire_args(name);
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        assert_eq!(code(&env.leasehold(&args).output().unwrap()), 0);
    }

    let _waiter = env.start("waiter", &["run", "a:3", "--", "true"]);
    let serve = env.serve(&["a:*", "--max", "1"]);
    wait_for("the waiter", || {
        (serve.metrics().get("leasehold_store_waiters") == 1.0).then_some(())
    });
    let metrics = serve.metrics();
    assert_eq!(
        (
            metrics.get("leasehold_store_resources"),
            metrics.get("leasehold_store_resources_not_shown")
        ),
        (3.0, 2.0)
    );
    assert_eq!(
        metrics.for_lock("leasehold_resource_held", "a:3"),
        Some(1.0),
        "the lock with a waiter comes first"
    );
    assert_eq!(
        (
            metrics.for_lock("leasehold_resource_held", "a:1"),
            metrics.for_lock("leasehold_resource_held", "b:1")
        ),
        (None, None)
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn frozen_store_is_reported_without_blocking() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let env = TestEnv {
        dir,
        url: server.url(),
    };

    let mut serve = env.serve(&[]);
    assert_eq!(
        (
            serve.metrics().get("leasehold_store_up"),
            serve.request("GET", "/healthz").status
        ),
        (1.0, 200)
    );

    server.freeze();

    for path in ["/metrics", "/healthz", "/metrics"] {
        let started = Instant::now();
        let response = serve.request("GET", path);
        assert!(
            started.elapsed() < MAX_DELAY,
            "{path} took {:?}",
            started.elapsed()
        );

        if path == "/healthz" {
            assert!(
                response.status == 503 && !response.body.contains("resource"),
                "{response:?}"
            );
        } else {
            let metrics = crate::support::metrics::Metrics::parse(&response.body);
            assert_eq!(
                (response.status, metrics.get("leasehold_store_up")),
                (200, 0.0)
            );
            assert_eq!(
                metrics.find("leasehold_store_resources", None),
                None,
                "nothing is known"
            );
            assert!(metrics.get("leasehold_store_scrape_errors_total") >= 1.0);
        }
    }

    server.thaw();
    wait_for("the store", || {
        (serve.metrics().get("leasehold_store_up") == 1.0).then_some(())
    });
    assert_eq!(serve.request("GET", "/healthz").status, 200);

    server.freeze();
    assert!(
        serve.stop("INT") < MAX_DELAY,
        "shutdown must not wait for the store"
    );

    server.thaw();
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn starts_while_store_is_down_and_connects_later() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &[]);
    server.kill();
    let env = TestEnv {
        dir,
        url: server.url(),
    };

    let mut serve = env.serve(&[]);
    assert_eq!(
        (
            serve.metrics().get("leasehold_store_up"),
            serve.request("GET", "/healthz").status
        ),
        (0.0, 503)
    );

    server.restart();
    wait_for("the store", || {
        (serve.metrics().get("leasehold_store_up") == 1.0).then_some(())
    });
    assert!(env.dir.read("serve.err").contains("waiting for the store"));

    server.kill();
    wait_for("the outage", || {
        (serve.metrics().get("leasehold_store_up") == 0.0).then_some(())
    });
    assert!(serve.stop("TERM") < MAX_DELAY);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn doctor_checks_again_after_store_recovers() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &[]);
    let env = TestEnv {
        dir,
        url: server.url(),
    };
    let serve = env.serve(&[]);
    let findings = || serve.send("GET", "/doctor", &["Host: localhost"]).body;
    server.kill();
    assert!(findings().contains("no connection"));

    server.restart();

    let body = findings();
    assert!(body.contains("\"error\": null"), "{body}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn routes_are_read_only_and_hide_password() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &["--requirepass", "hunter2"]);
    let env = TestEnv {
        dir,
        url: server.url().replace("//", "//:hunter2@"),
    };
    let serve = env.serve(&[]);

    let statuses = |method: &str| {
        ["/metrics", "/healthz", "/", "/metrics/", "/locks"]
            .map(|path| serve.request(method, path).status)
    };
    // The dashboard accepts only this host's names in the `Host` header.
    assert_eq!(statuses("GET"), [200, 200, 403, 404, 404]);

    for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS"] {
        assert_eq!(statuses(method), [405, 405, 405, 404, 404], "{method}");
    }

    let head = serve.request("GET", "/metrics").head.to_lowercase();
    assert!(
        head.contains("content-type: text/plain; version=0.0.4"),
        "{head}"
    );

    server.freeze();

    for path in ["/metrics", "/healthz"] {
        let response = serve.request("GET", path);
        assert!(!response.body.contains("hunter2"), "{response:?}");
    }

    server.thaw();
    assert!(!env.dir.read("serve.err").contains("hunter2"));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn wrong_password_or_address_in_use_fails_at_startup() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &["--requirepass", "hunter2"]);
    let env = TestEnv {
        dir,
        url: server.url().replace("//", "//:wrong@"),
    };

    let rejected = env
        .leasehold(&["serve", "--listen", "127.0.0.1:0"])
        .output()
        .unwrap();
    assert_eq!(code(&rejected), 77, "{rejected:?}");
    assert!(!err(&rejected).contains("wrong@"));

    let port_in_use = env
        .leasehold(&["serve", "--listen", &format!("127.0.0.1:{}", server.port())])
        .output()
        .unwrap();
    assert_eq!(code(&port_in_use), 64, "{port_in_use:?}");
    assert!(
        err(&port_in_use).contains("--listen 127.0.0.1:"),
        "{port_in_use:?}"
    );
}

#[test]
fn incomplete_listen_address_is_rejected_with_hint() {
    let dir = TestDir::new();
    let env = TestEnv {
        url: dir.url(),
        dir,
    };

    for address in ["9464", ":9464", "127.0.0.1"] {
        let rejected = env
            .leasehold(&["serve", "--listen", address])
            .output()
            .unwrap();
        assert_eq!(code(&rejected), 64, "{rejected:?}");
        assert!(
            err(&rejected).contains("0.0.0.0:9464 for all"),
            "{rejected:?}"
        );
    }
}

#[test]
fn idle_clients_block_neither_scrapes_nor_shutdown() {
    let dir = TestDir::new();
    let env = TestEnv {
        url: dir.url(),
        dir,
    };
    let mut serve = env.serve(&[]);
    let silent: Vec<TcpStream> = (0..20)
        .map(|_| TcpStream::connect(serve.address).unwrap())
        .collect();
    let mut partial = TcpStream::connect(serve.address).unwrap();

    partial
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: ")
        .unwrap();
    assert_eq!(serve.metrics().get("leasehold_store_up"), 1.0);
    assert!(serve.stop("TERM") < MAX_DELAY);

    drop((silent, partial));
}

#[test]
fn unfinished_requests_do_not_starve_other_clients() {
    let dir = TestDir::new();
    let mut command = Command::new("sh");
    command.args([
        "-c",
        "ulimit -n 100 && exec \"$0\" serve \"$@\"",
        env!("CARGO_BIN_EXE_leasehold"),
    ]);
    command
        .current_dir(dir.path(""))
        .env("LEASEHOLD_URL", dir.url());
    let mut serve = ServeProcess::start(&dir, command);
    // More connections than the process has file descriptors.
    let mut slow_clients: Vec<TcpStream> = (0..150)
        .map(|_| TcpStream::connect(serve.address).unwrap())
        .collect();
    for client in &mut slow_clients {
        client.write_all(b"GET /metr").unwrap();
    }
    let started = Instant::now();

    wait_for("a response", || {
        // Sending single bytes does not extend the request timeout.
        slow_clients
            .iter_mut()
            .for_each(|client| drop(client.write_all(b"i")));
        let mut probe = TcpStream::connect(serve.address).ok()?;
        probe
            .write_all(b"GET /healthz HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
            .ok()?;
        probe.set_read_timeout(Some(Duration::from_secs(20))).ok()?;
        let mut response = String::new();
        probe.read_to_string(&mut response).ok()?;
        response.starts_with("HTTP/1.1 200").then_some(())
    });

    assert!(started.elapsed() < MAX_DELAY, "{:?}", started.elapsed());
    assert!(serve.stop("TERM") < MAX_DELAY);
}

#[test]
fn keep_alive_connection_serves_repeated_requests() {
    let dir = TestDir::new();
    let env = TestEnv {
        url: dir.url(),
        dir,
    };
    let serve = env.serve(&[]);
    let mut socket = TcpStream::connect(serve.address).unwrap();
    socket.set_read_timeout(Some(MAX_DELAY)).unwrap();

    // In total, this takes longer than the timeout of one request.
    for _ in 0..4 {
        socket
            .write_all(b"GET /healthz HTTP/1.1\r\nHost: h\r\n\r\n")
            .unwrap();
        let mut response = [0; 512];
        let count = socket.read(&mut response).unwrap();
        assert!(
            response[..count].starts_with(b"HTTP/1.1 200"),
            "{}",
            String::from_utf8_lossy(&response[..count])
        );
        std::thread::sleep(Duration::from_secs(5));
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn replica_that_stops_grants_is_reported() {
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let replica =
        RedisServer::start_with(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
    wait_for("the replica", || {
        let info: String = primary.query(&["INFO", "replication"]);
        info.contains("state=online").then_some(())
    });
    let env = TestEnv {
        dir: TestDir::new(),
        url: format!("{}?replicas=auto", primary.plain_url()),
    };
    let serve = env.serve(&[]);
    let has_stalls = |count| serve.metrics().get("leasehold_store_replica_stalls") == count;

    replica.freeze();
    wait_for("the stall", || has_stalls(1.0).then_some(()));
    let mut events = TcpStream::connect(serve.address).unwrap();
    events.set_read_timeout(Some(MAX_DELAY)).unwrap();
    write!(
        events,
        "GET /events HTTP/1.1\r\nHost: {}\r\n\r\n",
        serve.address
    )
    .unwrap();
    let mut lines = BufReader::new(events).lines().map(Result::unwrap);
    let state = lines.find(|line| line.starts_with("data:")).unwrap();
    assert!(state.contains("replica_stall"), "{state}");

    replica.thaw();
    wait_for("its end", || has_stalls(0.0).then_some(()));
}
