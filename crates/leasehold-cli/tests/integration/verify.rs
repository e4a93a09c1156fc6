//! `leasehold verify` passes on every healthy store, fails on a broken one, and raises no false alarm.

use crate::support::verify::{OpenRun, assert_no_violation, check_results, list};
use crate::support::{TestDir, code, err, out, wait_for};
use serde_json::{Value, json};
use std::thread::sleep;
use std::time::Duration;

/// Leaves CPU time for the tests that run beside these.
const LIGHT_LOAD: [&str; 4] = ["--processes", "3", "--rate", "100"];

/// Longer than the TTL of 4 s.
const OUTAGE: Duration = Duration::from_secs(6);

const FIXED_SEED: [&str; 2] = ["--seed", "1"];

const ALL_OK: [&str; 6] = ["ok"; 6];

/// Runs for a few seconds, and asserts that nothing was violated or left behind.
fn verify_briefly(store: &[&str], seconds: &str) -> Value {
    let dir = TestDir::new();
    let args = [&["verify", "--json", "--seconds", seconds], store].concat();

    let output = dir.output(&[&args[..], &LIGHT_LOAD, &FIXED_SEED].concat());

    println!("{}", err(&output));
    let report = assert_no_violation(code(&output), &out(&output));
    assert!(report["witnesses"]["kept"].as_u64().unwrap() > 0);
    for lock in wait_for("the list of locks", || list(&dir, store)) {
        assert_eq!(lock["holders"], json!([]), "{lock}");
    }

    // A store skips a killed waiter before it removes its queue entry.
    wait_for("an empty store", || list(&dir, store).filter(Vec::is_empty));
    report
}

#[test]
fn sqlite_passes_without_pauses() {
    let dir = TestDir::new();

    let report = verify_briefly(&["--url", &dir.url()], "4");

    assert_eq!(check_results(&report), ALL_OK);
    assert_eq!(report["paused"], 0);
}

#[test]
fn run_with_too_few_grants_is_inconclusive() {
    let args = ["--seconds", "1", "--rate", "1", "--processes", "2"];

    let output = TestDir::new().output(&[&["verify"], &args[..], &FIXED_SEED].concat());

    assert_eq!(code(&output), 2, "{output:?}");
    assert!(out(&output).contains("INCONCLUSIVE: only "), "{output:?}");
}

#[test]
fn locks_of_other_users_are_left_alone() {
    let dir = TestDir::new();
    assert_eq!(code(&dir.output(&["acquire", "0", "--ttl", "10m"])), 0);
    let claim = dir.inspect("0")["holders"][0]["claim"].clone();
    let args = ["verify", "--seconds", "1"];

    let output = dir.output(&[&args[..], &LIGHT_LOAD, &FIXED_SEED].concat());

    assert_ne!(code(&output), 1, "{output:?}");
    assert_eq!(dir.inspect("0")["holders"][0]["claim"], claim);
}

#[test]
fn lock_that_outlives_the_load_is_a_violation() {
    let dir = TestDir::new();
    let store = ["--url", &dir.url()];
    let run = OpenRun::start(&store, &LIGHT_LOAD);
    let name = wait_for("a lock", || {
        let name = list(&dir, &store)?.first()?["name"].as_str()?.to_owned();
        (!name.contains("witness")).then_some(name)
    });
    assert_eq!(code(&dir.output(&["acquire", &name, "--ttl", "10m"])), 0);

    let (code, stdout) = run.stop();

    assert_eq!(code, 1, "{stdout}");
    assert!(
        stdout.contains(&format!("{name} is still taken")),
        "{stdout}"
    );
}

#[test]
fn interrupted_run_leaves_no_witness() {
    let dir = TestDir::new();
    let has_witness = || out(&dir.output(&["list", "--json"])).contains("witness");
    let run = OpenRun::start(&["--url", &dir.url()], &LIGHT_LOAD);
    assert!(has_witness());

    run.stop();

    assert!(!has_witness());
}

#[test]
fn stalled_host_is_reported_apart_from_violations() {
    let dir = TestDir::new();
    let options = [&["--json"], &LIGHT_LOAD[..]].concat();
    let run = OpenRun::start(&["--url", &dir.url()], &options);

    run.signal_group("STOP");
    sleep(OUTAGE);
    run.signal_group("CONT");

    let report = run.stop_without_violation();
    assert!(report["host_stalled_ms"].as_u64().unwrap() > 5_000);
}

#[test]
fn unusable_store_is_an_error_without_a_verdict() {
    let dir = TestDir::new();
    let closed = format!("redis+unix://{}", dir.path("missing.sock").display());

    for (url, expected) in [("memory:", 64), (&closed, 69)] {
        let output = dir.output(&["verify", "--url", url]);

        assert_eq!(
            (code(&output), &*out(&output)),
            (expected, ""),
            "{output:?}"
        );
    }
}

#[cfg(feature = "_servers")]
mod servers {
    use super::*;
    use crate::support::verify::{start_cluster, start_redlock};
    use leasehold_testkit::etcd::EtcdServer;
    use leasehold_testkit::mysql::MysqlServer;
    use leasehold_testkit::postgres::PostgresServer;
    use leasehold_testkit::redis::RedisServer;
    use leasehold_testkit::sentinel::Deployment;
    use leasehold_testkit::zookeeper::ZookeeperServer;

    const OK_PER_LOCK: [&str; 6] = ["ok", "ok", "not_promised", "not_promised", "ok", "ok"];

    fn assert_passes(url: &str, expected: [&str; 6]) -> Value {
        let report = verify_briefly(&["--url", url], "3");
        assert_eq!(check_results(&report), expected);
        report
    }

    #[test]
    fn redis_passes_with_every_kind_of_lock_and_fault() {
        let server = RedisServer::start();

        let report = verify_briefly(&["--url", &server.url()], "12");

        assert_eq!(check_results(&report), ALL_OK);
        for kind in ["mutex", "set", "election", "semaphore", "read", "write"] {
            assert!(report["grants_by_kind"][kind].is_u64(), "{kind}");
        }
        for count in ["renewed", "killed", "paused"] {
            assert_ne!(report[count], 0, "{count}");
        }
        for count in ["busy", "timed_out", "cancelled"] {
            assert_ne!(report["attempts"][count], 0, "{count}");
        }
    }

    #[test]
    fn flushed_redis_is_a_violation() {
        let server = RedisServer::start();
        let run = OpenRun::start(&["--url", &server.url()], &LIGHT_LOAD);

        for _ in 0..12 {
            server.send_inline("FLUSHALL").unwrap();
            sleep(Duration::from_millis(500));
        }

        let (code, stdout) = run.stop();
        assert_eq!(code, 1, "{stdout}");
        assert!(stdout.contains("VIOLATED  no healthy holder"), "{stdout}");
        assert!(
            stdout.contains("PID") && stdout.contains("TOKEN"),
            "{stdout}"
        );
        assert!(stdout.lines().count() <= 32, "{stdout}");
    }

    /// Kills Redis during a run, and starts it again after the leases of the load have expired.
    fn restart_during_run(server: &mut RedisServer) -> OpenRun {
        let options = [&["--json"], &LIGHT_LOAD[..]].concat();
        let run = OpenRun::start(&["--url", &server.url()], &options);

        server.kill();
        sleep(OUTAGE);
        server.restart();
        run
    }

    fn assert_witness_was_lost(code: i32, stdout: &str) {
        let report: Value = serde_json::from_str(stdout).unwrap();
        assert_eq!(
            (code, check_results(&report)[4]),
            (1, "violated"),
            "{report}"
        );
        assert!(
            report["witnesses"]["lost"].as_u64().unwrap() > 0,
            "{report}"
        );
    }

    #[test]
    fn data_lost_in_a_long_outage_is_a_violation() {
        let mut server = RedisServer::start();

        let (code, stdout) = restart_during_run(&mut server).stop();

        assert_witness_was_lost(code, &stdout);
    }

    /// With its default URL, the run restores each lock that it holds.
    #[test]
    fn lost_reservation_and_cooldown_are_violations() {
        let server = RedisServer::start();
        let options = [&["--json"], &LIGHT_LOAD[..]].concat();
        let run = OpenRun::start(&["--url", &server.plain_url()], &options);

        // One flush could fall between two witnesses of a name, which are 8 s apart.
        for _ in 0..2 {
            server.send_inline("FLUSHALL").unwrap();
            sleep(Duration::from_secs(1));
        }

        let (code, stdout) = run.stop();
        assert_witness_was_lost(code, &stdout);
        for loss in ["lost a reservation", "lost a cooldown"] {
            assert!(stdout.contains(loss), "{stdout}");
        }
    }

    #[test]
    fn server_without_publish_passes() {
        let server = RedisServer::start();
        server.query::<()>(&["ACL", "SETUSER", "default", "-publish"]);
        let options = [&["--json"], &LIGHT_LOAD[..]].concat();

        OpenRun::start(&["--url", &server.url()], &options).stop_without_violation();
    }

    #[test]
    fn restart_with_data_passes_and_its_outage_is_measured() {
        let mut server =
            RedisServer::start_with(&["--appendonly", "yes", "--appendfsync", "always"]);

        let report = restart_during_run(&mut server).stop_without_violation();

        assert!(report["store_unavailable_ms"].as_u64().unwrap() > 3_000);
    }

    /// A holder that renews after a third of its TTL never notices this fault.
    #[test]
    fn early_expiry_is_a_violation() {
        const DROP_IN_LAST_THIRD: &str = "
            for _, key in ipairs(redis.call('KEYS', '*leasehold-verify:*')) do
                local left = redis.call('PTTL', key)
                if left > 0 and left < 1300 then redis.call('DEL', key) end
            end";
        let server = RedisServer::start();
        let options = [&["--json"], &LIGHT_LOAD[..]].concat();
        let run = OpenRun::start(&["--url", &server.url()], &options);

        // This spans three leases, since a stall can make a check come too late.
        for _ in 0..120 {
            server.query::<()>(&["EVAL", DROP_IN_LAST_THIRD, "0"]);
            sleep(Duration::from_millis(100));
        }

        let (code, stdout) = run.stop();
        assert_witness_was_lost(code, &stdout);
    }

    #[test]
    fn only_an_evicting_server_causes_a_warning() {
        for (policy, expected) in [("volatile-lru", true), ("noeviction", false)] {
            let server =
                RedisServer::start_with(&["--maxmemory", "64mb", "--maxmemory-policy", policy]);
            let args = ["verify", "--seconds", "1", "--url", &server.url()];

            let output = TestDir::new().output(&[&args[..], &LIGHT_LOAD, &FIXED_SEED].concat());

            assert_eq!(err(&output).contains("evict"), expected, "{output:?}");
        }
    }

    #[test]
    fn run_stops_when_connections_run_out() {
        let server = PostgresServer::start();
        server.query("CREATE ROLE app LOGIN CONNECTION LIMIT 4");
        server.query("CREATE DATABASE app OWNER app");
        let url = format!("postgres://app@127.0.0.1:{}/app", server.port());
        let dir = TestDir::new();
        let mut command = dir.leasehold(&["verify", "--seconds", "3600", "--url", &url]);
        command.args(FIXED_SEED);

        let status = dir.start_command("verify", command).wait();

        let stdout = dir.read("verify.out");
        assert_eq!(status.code(), Some(2), "{stdout}");
        assert!(stdout.contains("too many connections"), "{stdout}");
    }

    #[test]
    fn outage_is_reported_apart_from_violations() {
        // A long hold that was renewed before the outage ends within its lease. The test cannot
        // choose that moment, so it may take several outages to lose a lock.
        assert!((0..5).any(|_| count_losses_in_outage() > 0));
    }

    /// Freezes the store during a run, which must report the outage and no violation.
    fn count_losses_in_outage() -> u64 {
        let server = RedisServer::start();
        let options = [&["--json"], &LIGHT_LOAD[..]].concat();
        let run = OpenRun::start(&["--url", &server.url()], &options);

        server.freeze();
        sleep(OUTAGE);
        server.thaw();

        let report = run.stop_without_violation();
        assert!(report["store_unavailable_ms"].as_u64().unwrap() > 2_000);
        let losses = report["excused_losses"].as_object().unwrap();
        losses.values().map(|count| count.as_u64().unwrap()).sum()
    }

    #[test]
    fn store_that_is_down_at_the_end_is_inconclusive() {
        let mut server = RedisServer::start();
        let run = OpenRun::start(&["--url", &server.url()], &LIGHT_LOAD);

        server.kill();

        let (code, stdout) = run.stop();
        assert_eq!(code, 2, "{stdout}");
        assert!(
            stdout.contains("the final check did not finish"),
            "{stdout}"
        );
    }

    /// With a replica, a stall of this machine could cause a failover that loses locks.
    #[test]
    fn sentinel_passes() {
        assert_passes(&Deployment::start(0).url(), ALL_OK);
    }

    #[test]
    fn cluster_passes() {
        let (_node, url) = start_cluster(&[]);

        assert_passes(&url, OK_PER_LOCK);
    }

    #[test]
    fn redlock_passes() {
        let (_servers, url) = start_redlock();

        let report = assert_passes(&format!("{url}?max_ttl=45s"), OK_PER_LOCK);

        assert_eq!(report["witnesses"]["ttl_ms"], 45_000);
    }

    #[test]
    fn fallback_passes() {
        let redis = RedisServer::start();
        let database = PostgresServer::start();
        let store = ["--url", &redis.url(), "--fallback", &database.url()];

        let report = verify_briefly(&store, "3");

        assert_eq!(check_results(&report), ALL_OK);
    }

    #[test]
    fn postgres_passes() {
        assert_passes(&PostgresServer::start().url(), ALL_OK);
    }

    #[test]
    fn mysql_passes() {
        let server = MysqlServer::start();
        server.query("CREATE DATABASE app");

        assert_passes(&server.url("app"), ALL_OK);
    }

    #[test]
    fn etcd_passes() {
        assert_passes(&EtcdServer::start().url(), ALL_OK);
    }

    #[test]
    fn zookeeper_passes() {
        assert_passes(&ZookeeperServer::start().url(), ALL_OK);
    }

    #[cfg(feature = "kubernetes")]
    #[test]
    fn kubernetes_passes() {
        let server = leasehold_testkit::kubernetes::KubeServer::start();

        assert_passes(&server.url(), ALL_OK);
    }

    #[cfg(feature = "objects")]
    #[test]
    fn object_storage_passes_with_few_names() {
        let server = leasehold_testkit::minio::MinioServer::start();

        let report = assert_passes(&server.url(), OK_PER_LOCK);

        assert_eq!(report["names"], 16);
        assert!(report["notes"].to_string().contains("only 16 names"));
    }
}
