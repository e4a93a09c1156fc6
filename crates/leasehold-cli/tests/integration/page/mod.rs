//! The dashboard of `leasehold serve`: in a real browser, and with requests that it must reject.

mod demo;
mod events;
mod figures;
mod incident;
mod load;
mod losses;
mod navigation;
mod outage;
mod overload;
mod pools;
mod proxy;
mod recoveries;
mod release;
mod slow_store;

use crate::support::browser::Browser;
use crate::support::metrics::ServeProcess;
use crate::support::server::Server;
use crate::support::{Process, STEP_TIMEOUT, TestDir, code, err, wait_for};
use futures_util::{StreamExt, stream};
use leasehold::{Client, Guard};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::runtime::Runtime;

const TOKEN: &str = "correct-horse-battery";

const VIEWPORT: (u32, u32) = (1280, 800);

struct TestEnv {
    dir: TestDir,
    redis: Server,
}

impl TestEnv {
    fn new() -> TestEnv {
        let dir = TestDir::new();
        let redis = Server::start(&dir, &["--appendonly", "yes"]);
        fs::write(dir.path("token"), TOKEN).unwrap();
        TestEnv { dir, redis }
    }

    fn start(&self, name: &str, args: &[&str]) -> Process {
        let mut command = self.dir.leasehold(args);
        command.env("LEASEHOLD_URL", self.redis.url());
        self.dir.start_command(name, command)
    }

    /// Starts a run that holds or waits for `lock`. `name` is its label, and names its output
    /// files.
    fn run(&self, name: &str, lock: &str) -> Process {
        let args = [
            "run",
            lock,
            "--label",
            name,
            "--",
            "sh",
            "-c",
            "echo held; exec sleep 300",
        ];
        self.start(name, &args)
    }

    fn wait_until_held(&self, name: &str) {
        wait_for(name, || {
            self.dir
                .read(&format!("{name}.out"))
                .contains("held")
                .then_some(())
        });
    }

    fn serve(&self, args: &[&str]) -> ServeProcess {
        let mut command = self.dir.leasehold(&[&["serve"], args].concat());
        command.env("LEASEHOLD_URL", self.redis.url());
        ServeProcess::start(&self.dir, command)
    }

    /// Starts `serve` with these bars and events in its history file.
    fn serve_with_history(&self, locks: Value, events: Value) -> ServeProcess {
        let file = json!({"locks": locks, "troubles": events});
        fs::write(self.dir.path("history.json"), file.to_string()).unwrap();
        self.serve(&["--history", "history.json"])
    }
}

fn open_dashboard(env: &TestEnv, serve: &ServeProcess) -> Browser {
    let mut browser = Browser::start(&env.dir, VIEWPORT);
    browser.open(&format!("http://{}/", serve.address));
    browser.expect(&["Locks", "Live"]);
    browser
}

fn sign_in(browser: &mut Browser, token: &str) {
    browser.expect(&["Sign in"]);
    browser.evaluate(&format!(
        "document.getElementById('token').value = '{token}'"
    ));
    browser.evaluate("document.querySelector('#login button').click()");
}

/// Force-releases the lock that the browser shows, as Ann.
fn force_release(browser: &mut Browser) {
    browser.expect_in("#claims", &["Held"]);
    browser.expect(&["Force-release…"]);
    browser.evaluate("document.getElementById('take').click()");
    browser.expect(&["Each holder is notified"]);
    browser.evaluate("document.getElementById('person').value = 'Ann'");
    browser.evaluate("document.getElementById('go').click()");
}

fn search(browser: &mut Browser, text: &str) {
    browser.evaluate(&format!(
        "{{ const box = document.getElementById('search'); box.value = '{text}'; box.dispatchEvent(new Event('input')) }}"
    ));
}

/// Returns the Unix time in milliseconds of so many seconds ago.
fn seconds_ago(seconds: u64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis() as u64 - seconds * 1000
}

fn terminate(mut run: Process) {
    run.signal("TERM");
    run.wait();
}

#[test]
fn grant_hand_off_and_expiry_are_shown_promptly() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    // Take the best of five, since a busy machine may delay any one of them.
    let delays = (0..5).map(|i| {
        let name = format!("order:{i}");
        let holder = env.run(&name, &name);
        env.wait_until_held(&name);
        let started = Instant::now();
        browser.expect(&[&name]);
        let delay = started.elapsed();
        terminate(holder);
        delay
    });
    let min_delay = delays.min().unwrap();
    assert!(min_delay < Duration::from_secs(1), "{min_delay:?}");

    let backup = env.run("host-a", "nightly-backup");
    env.wait_until_held("host-a");
    let next = env.run("host-b", "nightly-backup");
    browser.expect_in(
        "#locks tr:has([title*='host-b'])",
        &["Mutex Held host-a sh pid"],
    );
    browser.open(&format!("http://{}/#lock=nightly-backup", serve.address));
    browser.expect_in("#past tr", &["host-b", "Waiting"]);
    terminate(backup);
    browser.expect_in("#past tr", &["host-a", "Released"]);
    browser.expect_in("#past tr", &["host-b", "Held"]);

    // A lease counts as expired if a poll sees its last third, and the next another holder or none.
    browser.open(&format!("http://{}/#", serve.address));
    env.start("lost", &["acquire", "nightly-report", "--ttl", "15s"])
        .wait();
    browser.expect(&["Lost nightly-report", "expired without a release"]);
    assert_eq!(browser.errors, Vec::<String>::new());
    terminate(next);
}

#[test]
fn names_and_labels_are_escaped() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    let names = [
        (
            "<img src=x onerror=alert(1)>",
            "<img src=x onerror=alert(1)>",
        ),
        ("\"quotes' & <b>bold</b>", "\"quotes' & <b>bold</b>"),
        ("訂單:鎖", "訂單:鎖"),
        ("a\u{202e}b/../?#%41", "a\\u{202e}b/../?#%41"),
    ];
    let label = "<script>alert(1)</script>\u{1b}[31m";
    let shown_label = "<script>alert(1)</script>\\u{1b}[31m";
    let mut holders = Vec::new();
    for (i, (name, _)) in names.iter().enumerate() {
        let args = ["run", name, "--label", label, "--", "sleep", "300"];
        holders.push(env.start(&format!("holder{i}"), &args));
    }
    let shown: Vec<&str> = names.iter().map(|(_, shown)| *shown).collect();
    browser.expect(&shown);
    browser.expect(&[shown_label]);
    for (_, shown) in names {
        // The link of each lock leads to its own page.
        let click = format!(
            "[...document.querySelectorAll('#locks a')].find((a) => a.textContent === {}).click()",
            serde_json::to_string(shown).unwrap()
        );
        browser.evaluate(&click);
        browser.expect(&[shown, "Timeline", shown_label]);
        browser.evaluate("history.back()");
        browser.expect(&["Last hour"]);
    }

    let injected = "document.querySelectorAll('img, b > b, td b, td script, h2 b').length";
    assert_eq!(browser.evaluate(injected), 0);
    assert_eq!(browser.errors, Vec::<String>::new());

    holders.into_iter().for_each(terminate);
}

#[cfg(target_os = "linux")]
#[test]
fn nested_runs_that_exhaust_a_pool_are_a_deadlock() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let script = r#"touch "$0"; until [ -e a ] && [ -e b ]; do sleep 0.1; done
        exec "$LEASEHOLD" run gpu --any 0..1 -- true"#;
    let start = |name| {
        env.start(
            name,
            &[
                "run", "gpu", "--any", "0..1", "--", "sh", "-c", script, name,
            ],
        )
    };

    let mut codes = ["a", "b"].map(start).map(|mut job| job.wait().code());

    codes.sort_unstable();
    assert_eq!(codes, [Some(0), Some(76)]);
    let mut browser = open_dashboard(&env, &serve);
    browser.expect_in(
        "#events .event",
        &["Deadlock ended gpu", "victim: true pid"],
    );
}

#[test]
fn semaphore_permits_are_shown() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let start_run = |name: &str, args: &[&str]| {
        env.start(name, &[&["run"], args, &["--", "sleep", "300"]].concat())
    };
    let holders = [
        start_run("two", &["pool", "--permits", "2/5"]),
        start_run("one", &["pool", "--permits", "1/5"]),
    ];

    let mut browser = open_dashboard(&env, &serve);
    browser.expect(&["Semaphore 3/5", "+1"]);

    browser.open(&format!("http://{}/#lock=pool", serve.address));
    let permits = "[...document.querySelectorAll('#claims tr td:last-child')].map((td) => td.textContent).sort().join()";
    wait_for("both holders", || {
        (browser.evaluate(permits) == "1/5,2/5").then_some(())
    });

    holders.into_iter().for_each(terminate);
}

/// Holds this many locks until the result is dropped.
fn hold_many(env: &TestEnv, count: usize) -> (Vec<Guard>, Runtime) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let guards = runtime.block_on(async {
        let client = Client::connect(&env.redis.url()).await.unwrap();
        let acquire = async |number| {
            let lock = client.mutex(format!("order:{number}")).unwrap();
            lock.ttl(Duration::from_hours(1)).acquire().await.unwrap()
        };

        // One at a time, each acquire would wait for its turn on a busy machine.
        let guards = stream::iter(0..count)
            .map(acquire)
            .buffered(100)
            .collect()
            .await;

        // The client adds its locks to the registry a moment later.
        let started = Instant::now();
        loop {
            let listed = client.list().await.map(|locks| locks.len());
            if listed.as_ref().is_ok_and(|listed| *listed == count) {
                break;
            }
            assert!(
                started.elapsed() < STEP_TIMEOUT * 4,
                "{listed:?} of {count} locks are listed"
            );
            tokio::time::sleep(Duration::from_millis(500)).await;
        }

        guards
    });
    (guards, runtime)
}

#[test]
fn similar_events_are_grouped() {
    let env = TestEnv::new();
    let _held = hold_many(&env, 250);
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    browser.expect(&["Held 250"]);

    env.redis.query("FLUSHALL");

    browser.expect_in("#events > li", &["Lost 250 locks", "lost its data"]);
    browser.evaluate("document.querySelector('#events summary').click()");
    browser.expect(&["and 230 more"]);
}

#[test]
fn list_of_20000_locks_is_truncated_but_searchable() {
    let env = TestEnv::new();
    let _held = hold_many(&env, 20_000);
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    browser.expect_within(
        STEP_TIMEOUT * 4,
        "body",
        &["Held 20,000", "19,800 more locks are not shown"],
    );
    search(&mut browser, "order:1999");
    browser.expect(&["order:19990", "order:19999"]);
    let rows = browser.evaluate("document.querySelectorAll('#locks tbody tr').length");
    assert_eq!(rows, 11);
}

#[test]
fn dashboard_reconnects_after_serve_restarts() {
    let env = TestEnv::new();
    let mut serve = env.serve(&["--history", "history.json"]);
    let holder = env.run("first", "order:1");
    let mut browser = open_dashboard(&env, &serve);
    browser.expect(&["order:1"]);
    terminate(holder);
    wait_for("an empty table", || {
        browser
            .evaluate("document.querySelector('#locks tbody tr') === null")
            .as_bool()?
            .then_some(())
    });
    assert!(
        serve.stop("TERM") < Duration::from_secs(8),
        "an open dashboard delays shutdown"
    );
    browser.expect(&["No connection to leasehold serve"]);

    let address = serve.address.to_string();
    let args = ["serve", "--listen", &address, "--history", "history.json"];
    let mut restarted = env.start("again", &args);
    let holder = env.run("second", "order:2");

    browser.expect(&["order:2", "Live"]);
    // The history survived the restart.
    browser.open(&format!("http://{address}/#lock=order:1"));
    browser.expect(&["first sh pid", "Median hold", "last 1"]);
    terminate(holder);
    restarted.signal("TERM");
    assert_eq!(restarted.wait().code(), Some(0));
}

#[test]
fn dashboard_names_the_new_store_after_serve_restarts() {
    let env = TestEnv::new();
    let mut serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    browser.expect_in("#store", &["Redis at"]);

    serve.stop("TERM");
    let address = serve.address.to_string();
    let restarted = env.dir.start("again", &["serve", "--listen", &address]);

    browser.expect_in("header", &["the lock file at", "Live"]);
    terminate(restarted);
}

#[test]
fn force_release_with_token_works_and_logs_operator() {
    let env = TestEnv::new();
    let serve = env.serve(&["--token-file", "token", "--allow-release"]);
    let mut holder = env.run("holder", "order:1");
    let mut browser = Browser::start(&env.dir, VIEWPORT);
    browser.open(&format!("http://{}/#lock=order:1", serve.address));
    sign_in(&mut browser, TOKEN);

    force_release(&mut browser);

    browser.expect(&["revoked; free when its holder lets go"]);
    assert_eq!(holder.wait().code(), Some(70));
    let log = env.dir.read("serve.err");
    assert!(log.contains("\"Ann\" at 127.0.0.1:"), "{log}");
    assert!(
        log.contains("force-releases the lock \"order:1\" from sh pid"),
        "{log}"
    );
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn force_release_is_rejected_if_holder_changed() {
    let env = TestEnv::new();
    let serve = env.serve(&["--token-file", "token", "--allow-release"]);
    let mut holder = env.run("holder", "order:1");
    env.wait_until_held("holder");
    let mut inspect = env.dir.leasehold(&["inspect", "order:1", "--json"]);
    let output = inspect
        .env("LEASEHOLD_URL", env.redis.url())
        .output()
        .unwrap();
    let lock: Value = serde_json::from_slice(&output.stdout).unwrap();
    let host = format!("Host: {}", serve.address);
    let token = format!("Authorization: Bearer {TOKEN}");
    let release = |holders: &str| {
        let path = format!("/release?name=order%3A1&by=Ann&now=true&holders={holders}");
        serve.send("POST", &path, &[&host, &token]).status
    };

    assert_eq!(release("00000000000000010000000000000002"), 409);
    assert_eq!(release(""), 409);
    assert!(!holder.has_exited());

    let claim = lock["holders"][0]["claim"].as_str().unwrap();
    wait_for("a poll of the holder", || {
        (release(claim) == 200).then_some(())
    });
    assert_eq!(holder.wait().code(), Some(70));
}

#[test]
fn cross_site_requests_are_rejected() {
    let env = TestEnv::new();
    let serve = env.serve(&["--token-file", "token", "--allow-release"]);
    let own_host = format!("Host: {}", serve.address);
    let token = format!("Authorization: Bearer {TOKEN}");
    let release = "/release?name=order%3A1&by=Ann";
    let status = |method, path, headers: &[&str]| serve.send(method, path, headers).status;
    let evil_host = "Host: evil.example";

    for path in ["/", "/page.js", "/events", "/doctor"] {
        assert_eq!(status("GET", path, &[evil_host]), 403, "{path}");
    }

    assert_eq!(status("POST", release, &[evil_host, &token]), 403);

    for headers in [
        &["Origin: http://evil.example"][..],
        &["Sec-Fetch-Site: cross-site"],
    ] {
        let headers = [&[own_host.as_str(), token.as_str()][..], headers].concat();
        assert_eq!(status("GET", "/events", &headers), 403, "{headers:?}");
        assert_eq!(status("POST", release, &headers), 403, "{headers:?}");
    }

    assert_eq!(status("POST", release, &[&own_host]), 401);
    assert_eq!(status("POST", release, &[&own_host, &token]), 200);

    for path in ["/metrics", "/healthz"] {
        assert_eq!(
            status("GET", path, &[evil_host, "Origin: http://evil.example"]),
            200,
            "{path}"
        );
    }

    // A proxy on this host forwards requests from other hosts.
    assert_eq!(
        status("GET", "/doctor", &[&own_host, "X-Forwarded-For: 10.0.0.7"]),
        401
    );
    assert_eq!(
        status(
            "GET",
            "/doctor",
            &[&own_host, "X-Forwarded-For: 10.0.0.7", &token]
        ),
        200
    );

    let page = serve.send("GET", "/", &[&own_host]);
    let head = page.head.to_lowercase();
    assert!(head.contains("content-security-policy: default-src 'none'; script-src 'self'"));
    assert!(
        !page.body.contains("<script>") && !page.body.contains(" style="),
        "inline code"
    );
}

#[test]
fn force_release_requires_allow_release() {
    let env = TestEnv::new();
    let serve = env.serve(&["--token-file", "token"]);
    let host = format!("Host: {}", serve.address);
    let token = format!("Authorization: Bearer {TOKEN}");
    let response = serve.send("POST", "/release", &[&host, &token]);
    assert_eq!(response.status, 403);
    assert!(response.body.contains("--allow-release"), "{response:?}");
}

#[test]
fn invalid_files_are_rejected_and_not_overwritten() {
    let dir = TestDir::new();
    fs::write(dir.path("short"), "secret\n").unwrap();
    fs::write(dir.path("accents"), "pässwörd-0123456789\n").unwrap();
    fs::write(dir.path("notes"), "my notes").unwrap();

    for (args, expected) in [
        (["--token-file", "short"], "16 characters"),
        (["--token-file", "accents"], "only ASCII letters"),
        (["--token-file", "missing"], "--token-file missing: "),
        (["--history", "notes"], "not a Leasehold history file"),
    ] {
        let args = [&["serve", "--listen", "127.0.0.1:0"][..], &args].concat();
        let rejected = dir.output(&args);
        assert_eq!(code(&rejected), 64, "{rejected:?}");
        assert!(err(&rejected).contains(expected), "{rejected:?}");
    }

    assert_eq!(dir.read("notes"), "my notes");
}

#[test]
fn grafana_and_alerts_use_documented_metrics() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations");
    let read = |name: &str| fs::read_to_string(docs.join(name)).unwrap();
    let pages = fs::read_dir(&docs)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let pages = pages.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let documented: String = pages
        .map(|path| fs::read_to_string(path).unwrap())
        .collect();
    let grafana = read("grafana.json");
    serde_json::from_str::<Value>(&grafana).unwrap();
    let mut metric_count = 0;

    for text in [grafana, read("alerts.yml")] {
        for rest in text.split("leasehold_").skip(1) {
            let end = rest
                .find(|c: char| !c.is_ascii_lowercase() && c != '_')
                .unwrap();
            let name = rest[..end].trim_end_matches("_bucket");
            // The name is empty in a pattern that matches all metrics.
            assert!(
                name.is_empty() || documented.contains(&format!("`leasehold_{name}`")),
                "{name}"
            );
            metric_count += 1;
        }
    }

    assert!(metric_count > 40, "{metric_count}");
}

#[test]
fn event_stream_has_no_timeout() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let mut stream = TcpStream::connect(serve.address).unwrap();
    stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    write!(
        stream,
        "GET /events HTTP/1.1\r\nHost: {}\r\n\r\n",
        serve.address
    )
    .unwrap();
    let started = Instant::now();
    let mut events = 0;

    // Other connections are closed after 15 s.
    for line in BufReader::new(stream).lines() {
        events += u32::from(line.unwrap().starts_with("data: "));
        if started.elapsed() > Duration::from_secs(20) {
            break;
        }
    }

    assert!(
        started.elapsed() > Duration::from_secs(20) && events > 3,
        "{events} events"
    );
}
