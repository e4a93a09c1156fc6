//! The commands on Redis: output, exit codes, leftover keys, and password redaction.

use crate::support::server::Server;
use crate::support::{Place, code, err, out, until, until_exists};
use serde_json::Value;

struct Site {
    place: Place,
    server: Server,
}

impl Site {
    fn new(options: &[&str]) -> Site {
        let place = Place::new();
        let server = Server::start(&place, options);
        Site { place, server }
    }

    fn leasehold(&self, words: &[&str]) -> std::process::Command {
        let mut command = self.place.leasehold(words);
        command.env("LEASEHOLD_URL", self.server.url());
        command
    }

    fn output(&self, words: &[&str]) -> std::process::Output {
        self.leasehold(words).output().unwrap()
    }

    fn json(&self, words: &[&str]) -> Value {
        let output = self.output(words);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    fn waiters(&self, count: usize) {
        until("the waiters", || {
            (self.json(&["inspect", "a", "--json"])["waiters"].as_array()?.len() == count)
                .then_some(())
        });
    }

    /// Returns all keys except the token counter and the clients' registries.
    fn residue(&self) -> Vec<String> {
        self.server
            .keys()
            .into_iter()
            .filter(|key| !key.contains("client") && !key.contains("token"))
            .collect()
    }
}

#[test]
fn a_lock_passes_through_the_hands_of_many_processes() {
    let site = Site::new(&[]);
    let acquired = site.json(&["acquire", "a", "--ttl", "20s", "--label", "build", "--json"]);
    let claim = acquired["claim"].as_str().unwrap();
    // The holder's label may be written after the lock.
    let has_label = |listed: &Value| listed[0]["holders"][0]["label"] == "build";
    let listed =
        until("the holder's label", || Some(site.json(&["list", "--json"])).filter(has_label));
    assert_eq!(
        (&listed[0]["name"], &listed[0]["holders"][0]["state"]),
        (&"a".into(), &"detached".into()),
        "{listed}"
    );
    assert_eq!(listed[0]["holders"][0]["claim"], claim);
    assert_eq!(code(&site.output(&["run", "a", "--wait", "0s", "--", "true"])), 75);
    assert_eq!(
        site.json(&["renew", "a", "--claim", claim, "--ttl", "10m", "--json"])["answer"],
        "renewed"
    );
    let seen = site.json(&["inspect", "a", "--json"]);
    assert!(seen["holders"][0]["lease_left_ms"].as_u64().unwrap() > 60_000, "{seen}");
    assert_eq!(site.json(&["release", "a", "--claim", claim, "--json"])["answer"], "released");
    let late = site.output(&["renew", "a", "--claim", claim, "--json"]);
    assert_eq!((code(&late), out(&late).contains("\"lost\"")), (70, true), "{late:?}");
    assert_eq!(code(&site.output(&["run", "a", "--wait", "0s", "--", "true"])), 0);
    assert_eq!(site.residue(), [""; 0]);
}

#[test]
fn force_revokes_and_now_lets_others_in() {
    let site = Site::new(&[]);
    let hold = site.leasehold(&[
        "run",
        "a",
        "--ttl",
        "20s",
        "--",
        "sh",
        "-c",
        "trap '' TERM; touch up; sleep 60",
    ]);
    let mut holder = site.place.start_command("holder", hold);
    until_exists(&site.place.path("up"));
    let forced = site.json(&["release", "a", "--force", "--json"]);
    assert_eq!((&forced["answer"], &forced["holds"]), (&"revoked".into(), &1.into()));
    assert_eq!(code(&site.output(&["run", "a", "--wait", "0s", "--", "true"])), 75);
    assert_eq!(site.json(&["release", "a", "--force", "--now", "--json"])["answer"], "revoked");
    assert_eq!(code(&site.output(&["run", "a", "--wait", "0s", "--", "true"])), 0);
    assert_eq!(holder.end().code(), Some(70), "{}", site.place.read("holder.err"));
    assert_eq!(site.json(&["release", "a", "--force", "--json"])["holds"], 0);
}

#[test]
fn a_nested_run_joins_and_says_no_secret() {
    let site = Site::new(&["--requirepass", "hunter2"]);
    let script = "echo $LEASEHOLD_TOKEN; echo \"$LEASEHOLD_HELD\" >&2; $LEASEHOLD run a --wait 0s --report inner -- sh -c 'echo $LEASEHOLD_TOKEN'";
    let mut run = site.leasehold(&["run", "a", "--report", "outer", "--", "sh", "-c", script]);
    run.env("LEASEHOLD_URL", site.server.url().replace("//", "//:hunter2@"));
    let output = run.output().unwrap();
    assert_eq!(code(&output), 0, "{output:?}");
    let text = out(&output);
    let tokens: Vec<&str> = text.lines().collect();
    assert_eq!((tokens.len(), tokens[0]), (2, tokens[1]));
    let inner: Value = serde_json::from_str(&site.place.read("inner")).unwrap();
    assert_eq!(inner["joined"], true);
    for shown in [err(&output), site.place.read("inner"), site.place.read("outer")] {
        assert!(!shown.contains("hunter2") && !shown.contains("redis:"), "{shown}");
    }
}

#[test]
fn a_signal_to_a_waiter_leaves_nothing_of_it_behind() {
    let site = Site::new(&[]);
    site.output(&["acquire", "a", "--ttl", "1m"]);
    for (signal, expected) in [("INT", 130), ("TERM", 143)] {
        for words in [&["run", "a", "--", "true"][..], &["acquire", "a"]] {
            let mut waiter = site.place.start_command("waiter", site.leasehold(words));
            site.waiters(1);
            waiter.signal(signal);
            assert_eq!(waiter.end().code(), Some(expected), "{words:?}");
            assert_eq!(
                site.json(&["inspect", "a", "--json"])["waiters"].as_array().unwrap().len(),
                0,
                "{words:?}"
            );
            assert_eq!(site.residue(), ["leasehold:a"]);
        }
    }
}

#[test]
fn an_outage_is_told_once_by_the_holder_and_by_each_waiter() {
    let site = Site::new(&[]);
    let start = |name: &str, words: &[&str]| site.place.start_command(name, site.leasehold(words));
    let options = ["run", "a", "--ttl", "12s", "--grace", "500ms", "--", "sh", "-c"];
    let mut holder = start("holder", &[&options[..], &["touch up; sleep 60"]].concat());
    until_exists(&site.place.path("up"));
    let mut waiter = start("waiter", &["run", "a", "--wait", "10s", "--", "true"]);
    let _quiet = start("quiet", &["run", "a", "--quiet", "--", "true"]);
    site.waiters(2);
    site.server.freeze();

    let port = site.server.port();
    let line = format!("leasehold: Redis at 127.0.0.1:{port} does not answer, still trying");
    let told = |name: &str| site.place.read(&format!("{name}.err")).matches(&line).count();
    until("the holder's message", || (told("holder") > 0).then_some(()));
    // Several more requests fail before the waiter times out.
    waiter.end();

    assert_eq!(["holder", "waiter", "quiet"].map(told), [1, 1, 0]);
    assert_eq!(site.place.read("quiet.err"), "");
    site.server.thaw();
    holder.signal("TERM");
    holder.end();
}

#[test]
fn a_server_that_is_gone_is_told_with_its_address_and_the_cause() {
    let mut site = Site::new(&[]);
    let words = ["run", "a", "--ttl", "12s", "--", "sh", "-c", "touch up; sleep 60"];
    let mut run = site.place.start_command("run", site.leasehold(&words));
    until_exists(&site.place.path("up"));
    let _watch = site.place.start_command("watch", site.leasehold(&["watch", "a"]));
    until("the holder", || site.place.read("watch.out").contains("token").then_some(()));

    site.server.kill();

    let port = site.server.port();
    let line =
        format!("Redis at 127.0.0.1:{port} does not answer, still trying: Connection refused");
    for program in ["run.err", "watch.err"] {
        let told = || Some(site.place.read(program)).filter(|told| told.contains("still trying"));
        let told = until("the message about the outage", told);
        assert!(told.contains(&line), "{told}");
    }
    run.signal("TERM");
    run.end();
}

#[test]
fn a_watch_waits_for_a_store_that_is_down_at_its_start() {
    let mut site = Site::new(&[]);
    site.server.kill();
    let _watch = site.place.start_command("watch", site.leasehold(&["watch", "a"]));
    let told = || site.place.read("watch.err").contains("still trying").then_some(());
    until("the message about the outage", told);

    site.server.restart();

    until("the holder", || site.place.read("watch.out").contains("none").then_some(()));
}

#[test]
fn a_release_that_goes_through_late_is_no_failure() {
    let site = Site::new(&[]);
    let script = "touch up; until [ -e go ]; do sleep 0.05; done";
    let words = ["run", "a", "--report", "report", "--", "sh", "-c", script];
    let mut run = site.place.start_command("run", site.leasehold(&words));
    until_exists(&site.place.path("up"));
    site.server.freeze();
    std::fs::write(site.place.path("go"), "").unwrap();
    // The message means that the first release attempt got no reply.
    let is_told = || site.place.read("run.err").contains("still trying").then_some(());
    until("the message about the outage", is_told);
    site.server.thaw();

    assert_eq!(run.end().code(), Some(0));

    let told = site.place.read("run.err");
    assert!(!told.contains("the lock will expire"), "{told}");
    let story: Value = serde_json::from_str(&site.place.read("report")).unwrap();
    assert_eq!(story["release"], "released", "{told}");
    assert_eq!(site.json(&["inspect", "a", "--json"])["holders"], serde_json::json!([]));
}

#[test]
fn an_acquire_ends_though_the_store_falls_silent_after_the_grant() {
    let site = Site::new(&[]);
    let acquire = |name: &str, wait: &str| {
        let url = site.server.url_that_falls_silent();
        site.place.start(name, &["acquire", name, "--ttl", "10m", "--wait", wait, "--url", &url])
    };

    let (mut limited, mut endless) = (acquire("limited", "1s"), acquire("endless", "forever"));
    assert_eq!(limited.end().code(), Some(69), "{}", site.place.read("limited.err"));

    let told = || site.place.read("endless.err").contains("still trying").then_some(());
    until("the message about the outage", told);
    endless.signal("TERM");
    assert_eq!(endless.end().code(), Some(143));
}

#[test]
fn a_run_warns_once_of_a_server_that_evicts_locks() {
    let site = Site::new(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let told = err(&site.output(&["run", "a", "b", "--", "true"]));
    let warning = format!("leasehold: warning: Redis at 127.0.0.1:{}: ", site.server.port());
    assert!(told.starts_with(&warning) && told.lines().count() == 1, "{told}");
    assert!(told.contains("may evict locks") && told.contains("noeviction"), "{told}");
    assert_eq!(err(&site.output(&["run", "a", "-q", "--", "true"])), "");
}

#[test]
fn an_empty_list_tells_how_to_see_the_locks_of_other_programs() {
    let site = Site::new(&[]);
    site.server.query("SET theirs token PX 60000");
    let listed = site.output(&["list"]);
    assert_eq!(out(&listed), "no lock is held or waited for\n");
    let told = err(&listed);
    assert!(told.contains("redis-py") && told.contains("add ?prefix= to the URL"), "{told}");

    let url = site.server.url() + "?prefix=";
    let seen = out(&site.output(&["inspect", "theirs", "--url", &url]));
    assert!(seen.contains("a foreign client (token)"), "{seen}");
    assert_eq!(err(&site.output(&["list", "--url", &url])), "");
}

#[test]
fn a_server_that_never_answers_is_named_when_the_wait_is_over() {
    let (place, silent) = (Place::new(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let at = silent.local_addr().unwrap().to_string();
    let url = format!("redis://{at}");
    for wait in ["500ms", "3s"] {
        let done = place.output(&["run", "a", "-q", "--wait", wait, "--url", &url, "--", "true"]);
        assert!(code(&done) == 69 && err(&done).contains(&at), "{wait}: {done:?}");
    }
}

#[test]
fn an_inner_run_joins_by_another_spelling_of_the_url() {
    let site = Site::new(&[]);
    let url = site.server.url();
    let script = format!("$LEASEHOLD run a --wait 0s --url '{url}?db=0' -- echo in");
    let output = site.output(&["run", "a", "--", "sh", "-c", &script]);
    assert_eq!(out(&output), "in\n", "{output:?}");
}

#[test]
fn each_trouble_has_its_exit_code() {
    let site = Site::new(&["--requirepass", "hunter2"]);
    let at = |url: &str, words: &[&str]| {
        let mut command = site.place.leasehold(words);
        code(&command.env("LEASEHOLD_URL", url).output().unwrap())
    };
    let good = site.server.url().replace("//", "//:hunter2@");
    let run = ["run", "a", "--wait", "1s", "--", "true"];
    assert_eq!(at(&good, &run), 0);
    assert_eq!(at(&site.server.url().replace("//", "//:wrong@"), &run), 77);
    assert_eq!(at(&site.server.url(), &run), 77);
    assert_eq!(at("redis://127.0.0.1:1", &run), 69);
    assert_eq!(at("redis://127.0.0.1:1", &["inspect", "a"]), 69);
    assert_eq!(at(&format!("{good}/99"), &run), 64);
    assert_eq!(at(&format!("{good}?nope=1"), &run), 64);
    assert_eq!(at("nope://x", &run), 64);
    at(&good, &["acquire", "a", "--ttl", "1m"]);
    assert_eq!(at(&good, &run), 75);
    assert_eq!(at(&good, &["run", "a", "--wait", "0s", "--", "true"]), 75);
}

#[test]
fn no_password_is_ever_shown() {
    let site = Site::new(&["--requirepass", "right"]);
    let port = site.server.port();
    let dir = site.place.path("");
    let socket = format!("redis+unix://{}/none.sock", dir.display());
    let urls = [
        format!("redis://u:hunter2@127.0.0.1:{port}"),
        format!("redis://:hunter2@127.0.0.1:{port}/0?prefix=x:"),
        "redis://u:hunter2@127.0.0.1:1".into(),
        format!("redis://u:hunter2@127.0.0.1:{port}?nope=1"),
        format!("redis://u:hunter2@127.0.0.1:{port}/x"),
        // Characters that would terminate the host part outside of a password.
        format!("redis://u:7/hunter2@127.0.0.1:{port}"),
        format!("redis://u:7?hunter2@127.0.0.1:{port}"),
        format!("redis://u:7?hunter2=x@127.0.0.1:{port}"),
        format!("redis://u:7#hunter2@127.0.0.1:{port}"),
        format!("redis://u:hunter2 x@127.0.0.1:{port}"),
        format!("rediss://u:hunter2@127.0.0.1:{port}"),
        format!("rediss://u:hunter2@127.0.0.1:{port}?ca=/nowhere"),
        format!("{socket}?user=u&password=hunter2"),
        format!("{socket}?user=u&password=hunter2&nope=1"),
        format!("{socket}?user=u&password=hunter2&password=hunter2"),
        format!("redis+unix://u:hunter2@{}/none.sock", dir.display()),
        "nope://u:hunter2@h".into(),
        "u:hunter2@h".into(),
        "postgres://u:hunter2@h/db".into(),
    ];
    for url in urls {
        for words in
            [&["run", "a", "--wait", "300ms", "--report", "report", "--", "true"][..], &["list"]]
        {
            let by_env = site.place.leasehold(words).env("LEASEHOLD_URL", &url).output().unwrap();
            let file = site.place.path("url");
            std::fs::write(&file, &url).unwrap();
            let mut with_option = vec![words[0], "--url", &url];
            with_option.extend(&words[1..]);
            let by_option = site.place.output(&with_option);
            with_option[1] = "--url-file";
            with_option[2] = file.to_str().unwrap();
            for output in [by_env, by_option, site.place.output(&with_option)] {
                let shown =
                    format!("{}{}{}", out(&output), err(&output), site.place.read("report"));
                assert!([64, 69, 77].contains(&code(&output)), "{url}: {output:?}");
                assert!(!shown.contains("hunter2"), "{url}: {shown}");
            }
        }
    }
}
