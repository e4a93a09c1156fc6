//! This build opens the data that earlier builds have stored (`tests/stored_data/README.md`).

use crate::support::agent::{Agent, token_of};
use crate::support::metrics::ServeProcess;
use crate::support::server::Server;
use crate::support::{TestDir, code, err, wait_for};
use leasehold::Client;
use leasehold::internal::{Notice, StoreSnapshot};
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::tool::Tool;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

#[test]
fn sqlite_files_keep_their_locks_and_tokens() {
    for folder in ["ff0889e-sqlite", "bebb3f0-sqlite", "cc7e1134-sqlite"] {
        let store = RestoredStore::sqlite(folder);

        store.assert_locks();
        store.assert_next_token_is_larger("new");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn redis_keys_keep_their_locks_and_tokens() {
    for commit in [
        "f572e2c", "bebb3f0", "b25a8772", "3c8d29ff", "b395537d", "23ce09a3", "5b5beb6b",
    ] {
        let (store, _server) = RestoredStore::redis(&format!("{commit}-redis"));

        store.assert_locks();
        store.assert_next_token_is_larger("new");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn postgres_rows_keep_their_locks_and_tokens() {
    let server = PostgresServer::start();

    for folder in ["f572e2c-postgres", "5a8875e9-postgres", "cc7e1134-postgres"] {
        let store = RestoredStore::postgres(folder, &server);

        store.assert_locks();
        store.assert_next_token_is_larger("new");
    }
}

#[test]
#[cfg(feature = "objects")]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn objects_keep_their_locks_and_tokens() {
    let server = leasehold_testkit::minio::MinioServer::start();
    let store = RestoredStore::new("bebb3f0-objects", TestDir::new(), server.url());
    let objects = read_json(store.folder.join("objects.json"));
    for (key, content) in objects.as_object().unwrap() {
        server.put(key, content.as_str().unwrap());
    }

    store.assert_locks();
    store.force_release("cooldown");
    store.assert_next_token_is_larger("cooldown");
}

/// New tokens come from the server's revision, which these Leases do not restore.
#[test]
#[cfg(feature = "kubernetes")]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn kubernetes_leases_keep_their_locks() {
    let namespace = leasehold_testkit::kubernetes::Namespace::create();
    let store = RestoredStore::new("bebb3f0-kubernetes", TestDir::new(), namespace.url());
    let mut leases = read_json(store.folder.join("leases.json"));
    for lease in leases.as_array_mut().unwrap() {
        // The server sets these fields, so the Lease counts as written now.
        let metadata = lease["metadata"].as_object_mut().unwrap();
        for field in [
            "namespace",
            "uid",
            "resourceVersion",
            "creationTimestamp",
            "managedFields",
        ] {
            metadata.remove(field);
        }
        namespace.leases("POST", "", &lease.to_string());
    }

    store.assert_locks();
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs sqlite3")]
fn hidden_requests_on_sqlite_apply_after_the_mutex() {
    Tool::Sqlite.require();
    let store = RestoredStore::sqlite("cc7e1134-sqlite");

    // The waiters of another boot are never granted, so they get the clock of a new hold.
    store.json(&["acquire", "new", "--ttl", "1h", "--json"]);
    let update = "UPDATE waiter SET (boot, since_ns, ends_ns) = \
                  (SELECT boot, since_ns, ends_ns FROM holder WHERE resource = 'new')";
    let output = store
        .dir
        .command("sqlite3", &["locks.db", update])
        .output()
        .unwrap();
    assert_eq!(code(&output), 0, "{output:?}");

    assert_semaphore_follows_mutex(&store);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn hidden_requests_in_a_record_apply_after_the_mutex() {
    let server = PostgresServer::start();

    assert_semaphore_follows_mutex(&RestoredStore::postgres("cc7e1134-postgres", &server));
}

/// The lock `mixed` has a reader, and in its queue a mutex and three claims for 1 of 2 permits.
fn assert_semaphore_follows_mutex(store: &RestoredStore) {
    let queue = claim_ids(&store.stored_lock("mixed")["waiters"]);

    store.force_release("mixed");
    assert_eq!(claim_ids(&store.inspect("mixed")["holders"]), queue[..1]);

    store.force_release("mixed");
    let lock = store.inspect("mixed");
    assert_eq!(lock["permits"], 2);
    assert_eq!(claim_ids(&lock["holders"]), queue[1..3]);
    assert_eq!(claim_ids(&lock["waiters"]), queue[3..]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn new_waiter_joins_the_stored_queue_of_a_pool() {
    let server = PostgresServer::start();
    let store = RestoredStore::postgres("cc7e1134-postgres", &server);
    let queues = || server.query("SELECT body FROM leasehold.lock WHERE name LIKE '%:pool:%'");
    let stored_claims: Vec<String> = queues()
        .iter()
        .filter(|line| line.starts_with(['h', 'w', '+']))
        .filter_map(|line| line.split(' ').find(|word| word.len() == 32))
        .map(str::to_owned)
        .collect();

    let run = [
        "run", "gpu", "--any", "0..1", "--label", "newcomer", "--url", &store.url, "--", "true",
    ];
    let _waiter = store.dir.start("waiter", &run);

    wait_for("the waiter", || {
        queues().concat().contains("newcomer").then_some(())
    });
    let count = server.query("SELECT count(*) FROM leasehold.lock WHERE name LIKE '%:pool:%'");
    assert_eq!(count, ["1"]);
    let queue = queues().concat();
    assert!(stored_claims.len() >= 2, "{stored_claims:?}");
    assert!(
        stored_claims.iter().all(|claim| queue.contains(claim)),
        "{queue}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn access_record_keeps_its_leases_and_its_epoch() {
    let database = PostgresServer::start();
    let mut store = RestoredStore::postgres("f572e2c-fallback", &database);
    let redis = Server::start(&store.dir, &[]);
    store.url = redis.url();

    store.fallback = Some(database.url());
    let stranger = store.output(&["run", "new", "--wait", "0s", "--", "true"]);
    let message = "2 other clients use redis://127.0.0.1:6379";
    assert!(err(&stranger).contains(message), "{stranger:?}");

    // The option gives this test's Redis the name that the record has.
    store.fallback = Some(database.url() + "?first_store=redis://127.0.0.1:6379");
    store.assert_locks();
    store.assert_next_token_is_larger("new");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn release_skips_only_a_gone_waiter_that_was_listening() {
    let (unmarked, _server) = RestoredStore::redis("f572e2c-redis");
    let (marked, _other_server) = RestoredStore::redis("23ce09a3-redis");

    unmarked.force_release("live");
    marked.force_release("live");

    let queue = claim_ids(&unmarked.stored_lock("live")["waiters"]);
    assert_eq!(claim_ids(&unmarked.inspect("live")["holders"]), queue[..1]);
    assert_eq!(marked.inspect("live")["holders"], json!([]));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn overload_mark_is_read() {
    let (store, _server) = RestoredStore::redis("23ce09a3-redis");

    let locks = store.json(&["list", "--json"]);

    let expected = json!([
        {"name": "live", "overloaded": null},
        {"name": "overloaded", "overloaded": true},
        {"name": "quiet", "overloaded": null},
    ]);
    assert_contains(&locks, &expected);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn pool_label_is_read() {
    let (store, _server) = RestoredStore::redis("5b5beb6b-redis");

    let locks = store.json(&["list", "--json"]);

    let waiter = json!({"label": "render", "permits": 1});
    let pool = json!({"name": "gpu", "pool_size": 2, "waiters": [waiter]});
    assert_contains(&locks[0], &pool);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn evicted_locks_are_restored_from_their_copies() {
    let evicting = ["--maxmemory", "64mb", "--maxmemory-policy", "volatile-lru"];
    let (mut store, server) = RestoredStore::redis_with("5b5beb6b-redis", &evicting);
    store.url = server.plain_url();

    for name in ["mutex", "reserved", "semaphore"] {
        server.query(&format!("DEL leasehold:{name}"));
        let output = store.output(&["run", name, "--wait", "0s", "--", "true"]);

        assert_eq!(code(&output), 75, "{name}: {output:?}");
        assert_eq!(
            claim_ids(&store.inspect(name)["holders"]),
            claim_ids(&store.stored_lock(name)["holders"])
        );
    }
}

/// The writer's server was flushed. One holder has restored its lock, and another has not answered.
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn open_recovery_closes_with_its_restored_lock_and_a_larger_token() {
    let (mut store, server) = RestoredStore::redis("5b5beb6b-recovery");
    store.url = server.plain_url();
    let high: u64 = RedisServer::query(&server, &["HGET", "leasehold:\x01recovery", "high"]);

    let token = store.next_token("new");

    assert!(token > high, "{token}");
    let output = store.output(&["run", "restored", "--wait", "0s", "--", "true"]);
    assert_eq!(code(&output), 75, "{output:?}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn notices_are_read() {
    let (store, _server) = RestoredStore::redis("b25a8772-redis");
    let claim = |text: &str| text.parse().unwrap();

    let notices = Vec::from_iter(store.snapshot().notices.iter().map(|(notice, _)| *notice));

    assert_eq!(notices.len(), 4, "{notices:?}");
    for notice in [
        Notice::Abandoned(claim("56d911714788b5ef1a5f682b8d2486ad")),
        Notice::Inside(claim("ef073677e50078b2b42fb7c850831ac2")),
        Notice::Lost(claim("40d2a9425347f5e80438a97e03f04cb5")),
        Notice::Revoked(claim("5d04a54148ae0968bbc81e1ff6309bbb")),
    ] {
        assert!(notices.contains(&notice), "{notice:?} in {notices:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn usage_report_is_read() {
    let (store, _server) = RestoredStore::redis("3c8d29ff-redis");

    let usage = store.snapshot().usage.unwrap();

    let [(_, report)] = &usage.clients[..] else {
        panic!("{usage:?}");
    };
    assert_eq!(report.holds, 9);
    assert_eq!(
        (&*report.locks[0].name, report.locks[0].holds),
        ("counted", 5)
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn tickets_resume_their_locks() {
    let (store, _server) = RestoredStore::redis("3c8d29ff-redis");
    let mut agent = Agent::start(&store.dir, &store.url);
    let tickets = read(store.folder.join("tickets.txt"));
    let expected = [
        json!({"name": "job", "ttl_ms": 3_600_000, "lock_delay_ms": 2000}),
        json!({"name": "account:1", "names": ["account:1", "account:2"]}),
        json!({"name": "semaphore", "permits": [2, 3]}),
    ];
    assert_eq!(tickets.lines().count(), expected.len());

    for (ticket, options) in tickets.lines().zip(expected) {
        let grant = agent.resume(ticket);

        assert_contains(&grant, &options);
        let lock = store.stored_lock(options["name"].as_str().unwrap());
        assert_eq!(grant["claim"], lock["holders"][0]["claim"]);
        assert!(token_of(&grant) > lock["holders"][0]["token"].as_u64().unwrap());
        assert!(agent.release(&grant));
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn stored_worker_keeps_a_second_one_out() {
    let (store, _server) = RestoredStore::redis("b395537d-redis");
    let mut agent = Agent::start(&store.dir, &store.url);

    let response = agent.resume(&read(store.folder.join("tickets.txt")));

    assert_eq!(response["busy"], true, "{response}");
}

#[test]
fn history_file_keeps_its_holds_waits_and_incidents() {
    let stored = read_json(data_folder("bebb3f0-history").join("history.json"));

    let saved = load_and_save_history("bebb3f0-history");

    assert_eq!(saved["locks"], stored["locks"]);
    assert_contains(&saved["troubles"], &stored["troubles"]);
}

#[test]
fn history_file_keeps_its_outcomes_and_other_troubles() {
    let saved = load_and_save_history("cc7e1134-history");

    assert_eq!(saved["locks"]["unknown"][0]["end"], "unknown");
    assert_eq!(saved["locks"]["revoked"][0]["end"], "revoked");
    let incidents = saved["troubles"].as_array().unwrap();
    for kind in ["store_down", "revoked", "unknown"] {
        assert!(
            incidents.iter().any(|incident| incident["kind"] == kind),
            "{kind} in {saved}"
        );
    }
}

#[test]
fn history_file_keeps_its_samples_and_open_holds() {
    let dir = TestDir::new();
    let stored = data_folder("5b5beb6b-history").join("history.json");
    fs::copy(&stored, dir.path("history.json")).unwrap();
    // A successful poll would end the open holds, and drop the samples from the future.
    let url = format!(
        "redis://127.0.0.1:{}",
        leasehold_testkit::process::free_port()
    );
    let command = dir.leasehold(&["serve", "--url", &url, "--history", "history.json"]);
    let mut serve = ServeProcess::start(&dir, command);
    wait_for("a poll", || serve.event("")["store"]["down_since"].as_u64());

    serve.stop("TERM");

    let mut saved = read_json(dir.path("history.json"));
    let outage = saved["troubles"].as_array_mut().unwrap().remove(0);
    assert_eq!(outage["kind"], "store_down");
    assert_eq!(saved, read_json(stored));
}

/// Starts the dashboard with a stored history, and returns the file that it saves on exit.
fn load_and_save_history(folder: &str) -> Value {
    let dir = TestDir::new();
    let file = dir.path("history.json");
    fs::copy(data_folder(folder).join("history.json"), &file).unwrap();
    let stored = read(&file);

    let command = dir.leasehold(&["serve", "--history", "history.json"]);
    ServeProcess::start(&dir, command).stop("TERM");

    assert_ne!(read(&file), stored, "the dashboard has not saved the file");
    read_json(file)
}

/// A store with the data of one folder.
struct RestoredStore {
    folder: PathBuf,
    dir: TestDir,
    url: String,
    fallback: Option<String>,
}

impl RestoredStore {
    fn new(folder: &str, dir: TestDir, url: String) -> RestoredStore {
        RestoredStore {
            folder: data_folder(folder),
            dir,
            url,
            fallback: None,
        }
    }

    fn sqlite(folder: &str) -> RestoredStore {
        let dir = TestDir::new();
        // A copy may keep the file's old modification time, by which its leases would have expired.
        let content = fs::read(data_folder(folder).join("locks.db")).unwrap();
        fs::write(dir.path("locks.db"), content).unwrap();

        let url = dir.url();
        RestoredStore::new(folder, dir, url)
    }

    fn redis(folder: &str) -> (RestoredStore, Server) {
        RestoredStore::redis_with(folder, &[])
    }

    fn redis_with(folder: &str, options: &[&str]) -> (RestoredStore, Server) {
        let dir = TestDir::new();
        let server = Server::start(&dir, options);
        for command in read(data_folder(folder).join("keys.redis")).lines() {
            server.query(command);
        }
        (RestoredStore::new(folder, dir, server.url()), server)
    }

    fn postgres(folder: &str, server: &PostgresServer) -> RestoredStore {
        server.query("DROP SCHEMA IF EXISTS leasehold CASCADE");
        server.query(&read(data_folder(folder).join("rows.sql")));
        RestoredStore::new(folder, TestDir::new(), server.url())
    }

    /// Checks that this build lists what the writer has listed, and that it is granted none of it.
    fn assert_locks(&self) {
        let stored = self.stored_locks();

        assert_contains(&self.json(&["list", "--json"]), &json!(stored));

        // A pool is listed for its waiters, and its name is no lock.
        for lock in stored.iter().filter(|lock| lock["pool_size"].is_null()) {
            let name = lock["name"].as_str().unwrap();
            let output = self.output(&["run", name, "--wait", "0s", "--", "true"]);
            assert_eq!(code(&output), 75, "{:?}: {output:?}", self.folder);
        }
    }

    fn assert_next_token_is_larger(&self, name: &str) {
        let locks = self.stored_locks();
        let holders = locks
            .iter()
            .flat_map(|lock| lock["holders"].as_array().unwrap());
        let largest = holders
            .map(|holder| holder["token"].as_u64().unwrap())
            .max();

        let token = self.next_token(name);

        assert!(Some(token) > largest, "{:?}: {token}", self.folder);
    }

    fn next_token(&self, name: &str) -> u64 {
        let token = self.json(&[
            "run",
            name,
            "--wait",
            "20s",
            "--",
            "printenv",
            "LEASEHOLD_TOKEN",
        ]);
        token.as_u64().unwrap()
    }

    /// Returns the writer's own list, without the durations, which depend on the time of reading.
    fn stored_locks(&self) -> Vec<Value> {
        // The first builds call a cooldown a ghost in their output.
        let text = read(self.folder.join("list.json")).replace("\"ghost\"", "\"cooldown\"");
        let mut locks: Vec<Value> = serde_json::from_str(&text).unwrap();
        assert!(!locks.is_empty());

        for lock in &mut locks {
            for role in ["holders", "waiters"] {
                for claim in lock[role].as_array_mut().unwrap() {
                    let fields = claim.as_object_mut().unwrap();
                    fields.remove("since_ms");
                    fields.remove("lease_left_ms");
                }
            }
        }
        locks
    }

    fn stored_lock(&self, name: &str) -> Value {
        let mut locks = self.stored_locks().into_iter();
        locks.find(|lock| lock["name"] == name).unwrap()
    }

    fn inspect(&self, name: &str) -> Value {
        self.json(&["inspect", name, "--json"])
    }

    fn force_release(&self, name: &str) {
        self.json(&["release", name, "--force", "--now", "--json"]);
    }

    fn snapshot(&self) -> StoreSnapshot {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().build().unwrap().block_on(async {
            let client = Client::connect(&self.url).await.unwrap();
            client.snapshot().await.unwrap()
        })
    }

    fn json(&self, args: &[&str]) -> Value {
        let output = self.output(args);
        assert_eq!(code(&output), 0, "{:?}: {output:?}", self.folder);
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn output(&self, args: &[&str]) -> Output {
        let mut command = self.dir.leasehold(args);
        command.env("LEASEHOLD_URL", &self.url);
        if let Some(fallback) = &self.fallback {
            command.env("LEASEHOLD_FALLBACK", fallback);
        }
        command.output().unwrap()
    }
}

/// Checks that two values are equal, except that the objects in `actual` may have more fields.
fn assert_contains(actual: &Value, expected: &Value) {
    assert!(
        contains(actual, expected),
        "{actual:#}\ndoes not contain\n{expected:#}"
    );
}

fn contains(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => fields
            .iter()
            .all(|(name, value)| contains(&actual[name], value)),
        (Value::Array(actual), Value::Array(expected)) => {
            let mut pairs = actual.iter().zip(expected);
            actual.len() == expected.len()
                && pairs.all(|(actual, expected)| contains(actual, expected))
        }
        _ => actual == expected,
    }
}

#[test]
fn comparison_misses_no_claim_and_no_field() {
    let stored = json!({"holders": [{"token": 1}]});

    assert!(contains(
        &json!({"holders": [{"token": 1, "pid": 2}]}),
        &stored
    ));
    for holders in [
        json!([]),
        json!([{}]),
        json!([{"token": 2}]),
        json!([{"token": 1}, {}]),
    ] {
        assert!(!contains(&json!({"holders": holders}), &stored));
    }
}

fn claim_ids(claims: &Value) -> Vec<Value> {
    let claims = claims.as_array().unwrap();
    claims.iter().map(|claim| claim["claim"].clone()).collect()
}

fn data_folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/stored_data")
        .join(name)
}

fn read(file: impl AsRef<Path>) -> String {
    fs::read_to_string(file).unwrap()
}

fn read_json(file: impl AsRef<Path>) -> Value {
    serde_json::from_str(&read(file)).unwrap()
}
