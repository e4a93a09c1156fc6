//! The dashboard of `leasehold serve`: in a real browser, and with requests that it must reject.

mod figures;
mod incident;
mod load;
mod losses;
mod proxy;

use crate::support::browser::Browser;
use crate::support::metrics::Served;
use crate::support::server::Server;
use crate::support::{LONG, Place, Running, code, err, until};
use leasehold::{Client, Guard};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const TOKEN: &str = "correct-horse-battery";

const WIDE: (u32, u32) = (1280, 800);

struct Site {
    place: Place,
    redis: Server,
}

impl Site {
    fn new() -> Site {
        let place = Place::new();
        let redis = Server::start(&place, &["--appendonly", "yes"]);
        fs::write(place.path("token"), TOKEN).unwrap();
        Site { place, redis }
    }

    fn start(&self, name: &str, words: &[&str]) -> Running {
        let mut command = self.place.leasehold(words);
        command.env("LEASEHOLD_URL", self.redis.url());
        self.place.start_command(name, command)
    }

    /// Starts a run that holds or waits for `lock`. `name` is its label, and names its output
    /// files.
    fn run(&self, name: &str, lock: &str) -> Running {
        let words = ["run", lock, "--label", name, "--", "sh", "-c", "echo held; exec sleep 300"];
        self.start(name, &words)
    }

    fn until_held(&self, name: &str) {
        until(name, || self.place.read(&format!("{name}.out")).contains("held").then_some(()));
    }

    fn serve(&self, words: &[&str]) -> Served {
        let mut command = self.place.leasehold(&[&["serve"], words].concat());
        command.env("LEASEHOLD_URL", self.redis.url());
        Served::start(&self.place, command)
    }
}

fn open(site: &Site, served: &Served) -> Browser {
    let mut browser = Browser::start(&site.place, WIDE);
    browser.open(&format!("http://{}/", served.address));
    browser.expect(&["Locks", "Live"]);
    browser
}

fn sign_in(browser: &mut Browser, token: &str) {
    browser.expect(&["Sign in"]);
    browser.evaluate(&format!("document.getElementById('token').value = '{token}'"));
    browser.evaluate("document.querySelector('#login button').click()");
}

/// Force-releases the lock that the browser shows, as Ann.
fn force_release(browser: &mut Browser) {
    browser.expect_in("#claims", &["Held"]);
    browser.expect(&["Force-release…"]);
    browser.evaluate("document.getElementById('take').click()");
    browser.expect(&["The holder is notified"]);
    browser.evaluate("document.getElementById('person').value = 'Ann'");
    browser.evaluate("document.getElementById('go').click()");
}

fn end(mut run: Running) {
    run.signal("TERM");
    run.end();
}

#[test]
fn a_lock_its_hand_off_and_its_expiry_are_shown_at_once() {
    let site = Site::new();
    let served = site.serve(&[]);
    let mut browser = open(&site, &served);
    // Take the best of five, since a busy machine may delay any one of them.
    let quickest = (0..5).map(|at| {
        let name = format!("order:{at}");
        let holder = site.run(&name, &name);
        site.until_held(&name);
        let begun = Instant::now();
        browser.expect(&[&name]);
        let took = begun.elapsed();
        end(holder);
        took
    });
    let quickest = quickest.min().unwrap();
    assert!(quickest < Duration::from_secs(1), "{quickest:?}");

    let backup = site.run("host-a", "nightly-backup");
    site.until_held("host-a");
    let next = site.run("host-b", "nightly-backup");
    browser.expect_in("#locks tr:has([title*='host-b'])", &["Mutex Held host-a sh pid"]);
    browser.open(&format!("http://{}/#lock=nightly-backup", served.address));
    browser.expect_in("#past tr", &["host-b", "Waiting"]);
    end(backup);
    browser.expect_in("#past tr", &["host-a", "Released"]);
    browser.expect_in("#past tr", &["host-b", "Held"]);

    // A lease counts as expired if a poll sees its last third, and the next another holder or none.
    browser.open(&format!("http://{}/#", served.address));
    site.start("lost", &["acquire", "nightly-report", "--ttl", "15s"]).end();
    browser.expect(&["Lost nightly-report", "expired without a release"]);
    assert_eq!(browser.errors, Vec::<String>::new());
    end(next);
}

#[test]
fn texts_of_users_stay_texts() {
    let site = Site::new();
    let served = site.serve(&[]);
    let mut browser = open(&site, &served);
    let names = [
        ("<img src=x onerror=alert(1)>", "<img src=x onerror=alert(1)>"),
        ("\"quotes' & <b>bold</b>", "\"quotes' & <b>bold</b>"),
        ("訂單:鎖", "訂單:鎖"),
        ("a\u{202e}b/../?#%41", "a\\u{202e}b/../?#%41"),
    ];
    let label = "<script>alert(1)</script>\u{1b}[31m";
    let shown_label = "<script>alert(1)</script>\\u{1b}[31m";
    let mut holders = Vec::new();
    for (at, (name, _)) in names.iter().enumerate() {
        let words = ["run", name, "--label", label, "--", "sleep", "300"];
        holders.push(site.start(&format!("holder{at}"), &words));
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
    let foreign = "document.querySelectorAll('img, b > b, td b, td script, h2 b').length";
    assert_eq!(browser.evaluate(foreign), 0);
    assert_eq!(browser.errors, Vec::<String>::new());
    holders.into_iter().for_each(end);
}

#[test]
fn the_permits_of_a_semaphore_are_shown() {
    let site = Site::new();
    let served = site.serve(&[]);
    let share = |name: &str, words: &[&str]| {
        site.start(name, &[&["run"], words, &["--", "sleep", "300"]].concat())
    };
    let holders =
        [share("two", &["pool", "--permits", "2/5"]), share("one", &["pool", "--permits", "1/5"])];
    let mut browser = open(&site, &served);
    browser.expect(&["Semaphore 3/5", "+1"]);
    browser.open(&format!("http://{}/#lock=pool", served.address));
    let permits = "[...document.querySelectorAll('#claims tr td:last-child')].map((td) => td.textContent).sort().join()";
    until("both holders", || (browser.evaluate(permits) == "1/5,2/5").then_some(()));
    holders.into_iter().for_each(end);
}

/// Holds this many locks until the result is dropped.
fn hold_many(site: &Site, count: usize) -> (Vec<Guard>, Runtime) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let guards = runtime.block_on(async {
        let client = Client::connect(&site.redis.url()).await.unwrap();
        let mut guards = Vec::new();
        for at in 0..count {
            let lock = client.mutex(format!("order:{at}")).unwrap();
            guards.push(lock.ttl(Duration::from_secs(3600)).acquire().await.unwrap());
        }
        // The client adds its locks to the registry a moment later.
        while !client.list().await.is_ok_and(|all| all.len() == count) {}
        guards
    });
    (guards, runtime)
}

#[test]
fn many_like_events_are_one_line() {
    let site = Site::new();
    let _held = hold_many(&site, 250);
    let served = site.serve(&[]);
    let mut browser = open(&site, &served);
    browser.expect(&["Held 250"]);

    site.redis.query("FLUSHALL");

    browser.expect_in("#events > li", &["Lost 250 locks", "lost its data"]);
    browser.evaluate("document.querySelector('#events summary').click()");
    browser.expect(&["and 230 more"]);
}

#[test]
fn of_20000_locks_the_page_shows_some_and_finds_any() {
    let site = Site::new();
    let _held = hold_many(&site, 20_000);
    let served = site.serve(&[]);
    let mut browser = open(&site, &served);
    browser.expect(&["Held 20,000", "19,800 more locks are not shown"]);
    browser.evaluate(
        "const box = document.getElementById('search'); box.value = 'order:1999'; box.dispatchEvent(new Event('input'))",
    );
    browser.expect(&["order:19990", "order:19999"]);
    let rows = browser.evaluate("document.querySelectorAll('#locks tbody tr').length");
    assert_eq!(rows, 11);
}

#[test]
fn a_page_comes_back_after_its_server_was_away() {
    let site = Site::new();
    let mut served = site.serve(&["--history", "history.json"]);
    let holder = site.run("first", "order:1");
    let mut browser = open(&site, &served);
    browser.expect(&["order:1"]);
    end(holder);
    until("an empty table", || {
        browser
            .evaluate("document.querySelector('#locks tbody tr') === null")
            .as_bool()?
            .then_some(())
    });
    assert!(served.end("TERM") < Duration::from_secs(8), "an open dashboard delays shutdown");
    browser.expect(&["No connection to leasehold serve"]);

    let address = served.address.to_string();
    let words = ["serve", "--listen", &address, "--history", "history.json"];
    let mut again = site.start("again", &words);
    let holder = site.run("second", "order:2");

    browser.expect(&["order:2", "Live"]);
    // The history survived the restart.
    browser.open(&format!("http://{address}/#lock=order:1"));
    browser.expect(&["first sh pid", "Median hold", "last 1"]);
    end(holder);
    again.signal("TERM");
    assert_eq!(again.end().code(), Some(0));
}

#[test]
fn a_lock_is_taken_away_with_the_token_and_the_log_says_by_which_person() {
    let site = Site::new();
    let served = site.serve(&["--token-file", "token", "--allow-release"]);
    let mut holder = site.run("holder", "order:1");
    let mut browser = Browser::start(&site.place, WIDE);
    browser.open(&format!("http://{}/#lock=order:1", served.address));
    sign_in(&mut browser, TOKEN);

    force_release(&mut browser);

    browser.expect(&["revoked; free when its holder releases it"]);
    assert_eq!(holder.end().code(), Some(70));
    let log = site.place.read("serve.err");
    assert!(log.contains("\"Ann\" at 127.0.0.1:"), "{log}");
    assert!(log.contains("force-releases the lock \"order:1\" from sh pid"), "{log}");
    assert_eq!(browser.errors, Vec::<String>::new());
}

#[test]
fn a_lock_that_another_client_has_since_is_not_taken_away() {
    let site = Site::new();
    let served = site.serve(&["--token-file", "token", "--allow-release"]);
    let mut holder = site.run("holder", "order:1");
    site.until_held("holder");
    let mut inspect = site.place.leasehold(&["inspect", "order:1", "--json"]);
    let seen = inspect.env("LEASEHOLD_URL", site.redis.url()).output().unwrap();
    let seen: serde_json::Value = serde_json::from_slice(&seen.stdout).unwrap();
    let (host, token) =
        (format!("Host: {}", served.address), format!("Authorization: Bearer {TOKEN}"));
    let release = |holders: &str| {
        let path = format!("/release?name=order%3A1&by=Ann&now=true&holders={holders}");
        served.send(("POST", &path), &[&host, &token]).status
    };

    assert_eq!(release("00000000000000010000000000000002"), 409);
    assert!(!holder.has_ended());

    let claim = seen["holders"][0]["claim"].as_str().unwrap();
    until("a poll of the holder", || (release(claim) == 200).then_some(()));
    assert_eq!(holder.end().code(), Some(70));
}

#[test]
fn pages_of_other_sites_get_neither_the_page_nor_its_data_nor_its_actions() {
    let site = Site::new();
    let served = site.serve(&["--token-file", "token", "--allow-release"]);
    let own = format!("Host: {}", served.address);
    let token = format!("Authorization: Bearer {TOKEN}");
    let release = "/release?name=order%3A1&by=Ann";
    let status = |method, path, headers: &[&str]| served.send((method, path), headers).status;
    let evil = "Host: evil.example";
    for path in ["/", "/page.js", "/events", "/doctor"] {
        assert_eq!(status("GET", path, &[evil]), 403, "{path}");
    }
    assert_eq!(status("POST", release, &[evil, &token]), 403);
    for headers in [&["Origin: http://evil.example"][..], &["Sec-Fetch-Site: cross-site"]] {
        let headers = [&[own.as_str(), token.as_str()][..], headers].concat();
        assert_eq!(status("GET", "/events", &headers), 403, "{headers:?}");
        assert_eq!(status("POST", release, &headers), 403, "{headers:?}");
    }
    assert_eq!(status("POST", release, &[&own]), 401);
    assert_eq!(status("POST", release, &[&own, &token]), 200);
    for path in ["/metrics", "/healthz"] {
        assert_eq!(status("GET", path, &[evil, "Origin: http://evil.example"]), 200, "{path}");
    }
    // A proxy on this host forwards requests from other hosts.
    assert_eq!(status("GET", "/doctor", &[&own, "X-Forwarded-For: 10.0.0.7"]), 401);
    assert_eq!(status("GET", "/doctor", &[&own, "X-Forwarded-For: 10.0.0.7", &token]), 200);
    let page = served.send(("GET", "/"), &[&own]);
    let head = page.head.to_lowercase();
    assert!(head.contains("content-security-policy: default-src 'none'; script-src 'self'"));
    assert!(!page.body.contains("<script>") && !page.body.contains(" style="), "inline code");
}

#[test]
fn without_the_option_no_lock_can_be_taken_away() {
    let site = Site::new();
    let served = site.serve(&["--token-file", "token"]);
    let (host, token) =
        (format!("Host: {}", served.address), format!("Authorization: Bearer {TOKEN}"));
    let answer = served.send(("POST", "/release"), &[&host, &token]);
    assert_eq!(answer.status, 403);
    assert!(answer.body.contains("--allow-release"), "{answer:?}");
}

#[test]
fn wrong_options_are_told_and_no_other_file_is_replaced() {
    let place = Place::new();
    fs::write(place.path("short"), "secret\n").unwrap();
    fs::write(place.path("accents"), "pässwörd-0123456789\n").unwrap();
    fs::write(place.path("notes"), "my notes").unwrap();
    for (words, why) in [
        (["--token-file", "short"], "16 characters"),
        (["--token-file", "accents"], "only ASCII letters"),
        (["--token-file", "missing"], "--token-file missing: "),
        (["--history", "notes"], "not a Leasehold history file"),
    ] {
        let words = [&["serve", "--listen", "127.0.0.1:0"][..], &words].concat();
        let refused = place.output(&words);
        assert_eq!(code(&refused), 64, "{refused:?}");
        assert!(err(&refused).contains(why), "{refused:?}");
    }
    assert_eq!(place.read("notes"), "my notes");
}

#[test]
fn the_board_and_the_alerts_use_documented_metrics() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations");
    let read = |name: &str| fs::read_to_string(docs.join(name)).unwrap();
    let pages = fs::read_dir(&docs).unwrap().map(|entry| entry.unwrap().path());
    let pages = pages.filter(|path| path.extension().is_some_and(|ending| ending == "md"));
    let documented: String = pages.map(|path| fs::read_to_string(path).unwrap()).collect();
    let board = read("grafana.json");
    serde_json::from_str::<serde_json::Value>(&board).unwrap();
    let mut found = 0;
    for text in [board, read("alerts.yml")] {
        for rest in text.split("leasehold_").skip(1) {
            let end = rest.find(|c: char| !c.is_ascii_lowercase() && c != '_').unwrap();
            let name = rest[..end].trim_end_matches("_bucket");
            // The name is empty in a pattern that matches all metrics.
            assert!(
                name.is_empty() || documented.contains(&format!("`leasehold_{name}`")),
                "{name}"
            );
            found += 1;
        }
    }
    assert!(found > 40, "{found}");
}

#[test]
fn a_stream_of_events_has_no_time_limit() {
    let site = Site::new();
    let served = site.serve(&[]);
    let mut stream = TcpStream::connect(served.address).unwrap();
    stream.set_read_timeout(Some(LONG)).unwrap();
    write!(stream, "GET /events HTTP/1.1\r\nHost: {}\r\n\r\n", served.address).unwrap();
    let (begun, mut events) = (Instant::now(), 0);
    // Other connections are closed after 15 s.
    for line in BufReader::new(stream).lines() {
        events += u32::from(line.unwrap().starts_with("data: "));
        if begun.elapsed() > Duration::from_secs(20) {
            break;
        }
    }
    assert!(begun.elapsed() > Duration::from_secs(20) && events > 3, "{events} events");
}
