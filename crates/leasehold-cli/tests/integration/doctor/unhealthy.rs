//! Redis servers that are slow, frozen, down or out of connections.

use super::{HEALTHY_CONFIG, Report, TestEnv, doctor_at, run_remedy};
use crate::support::{code, err, out, wait_for};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn slow_command_is_reported_without_its_arguments() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let busy_loop = "local till = redis.call('TIME')[1] + 3 repeat until tonumber(redis.call('TIME')[1]) >= till";
    env.server.query(&format!("EVAL \"{busy_loop}\" 0 hunter2"));

    let output = env.doctor(&["--json"]);
    assert!(!out(&output).contains("hunter2"));

    let report = Report::parse(&output);
    assert_eq!(report.severity("redis.slow"), "warning");
    assert!(
        report.check("redis.slow")["seen"]
            .as_str()
            .unwrap()
            .starts_with("EVAL took "),
        "{}",
        report.check("redis.slow")
    );

    run_remedy(report.remedy("redis.slow"));
    assert_eq!(env.report().severity("redis.slow"), "ok");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn doctor_exits_promptly_if_server_is_frozen_or_down() {
    let mut env = TestEnv::new(&HEALTHY_CONFIG);
    env.server.freeze();
    let started = Instant::now();

    let output = env.doctor(&["--json"]);
    assert_eq!(
        (code(&output), Report::parse(&output).ids()),
        (69, BTreeSet::from(["store".to_owned()])),
        "{output:?}"
    );
    assert!(
        started.elapsed() < Duration::from_secs(20)
            && err(&output).contains("did not answer in time"),
        "{output:?}"
    );

    env.server.thaw();
    env.server.kill();
    let output = env.doctor(&[]);
    assert_eq!(code(&output), 69, "{output:?}");
    assert!(
        err(&output).contains("no connection to 127.0.0.1:"),
        "{output:?}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn doctor_exits_if_server_freezes_during_checks() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    env.server
        .query("EVAL \"for i = 1, 40000 do redis.call('SET', 'leasehold:' .. i, 'x') end\" 0");

    for pause_ms in [5, 40, 120, 250] {
        let mut command = env.dir.leasehold(&["doctor"]);
        let mut doctor = env.dir.start_command("doctor", {
            command.env("LEASEHOLD_URL", env.server.plain_url());
            command
        });
        std::thread::sleep(Duration::from_millis(pause_ms));
        env.server.freeze();
        let started = Instant::now();
        let exit_code = doctor.wait().code();

        env.server.thaw();

        assert!(
            started.elapsed() < Duration::from_secs(15),
            "{:?}",
            started.elapsed()
        );
        assert!(
            [Some(69), Some(1)].contains(&exit_code),
            "{exit_code:?}: {}",
            env.dir.read("doctor.err")
        );
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn connection_limit_is_reported() {
    let env = TestEnv::new(&[
        "--appendonly",
        "yes",
        "--maxclients",
        "20",
        "--unixsocket",
        "redis.sock",
    ]);
    let connect = || std::net::TcpStream::connect(("127.0.0.1", env.server.port())).unwrap();
    let mut connections: Vec<_> = (0..17).map(|_| connect()).collect();
    wait_for("the connections", || {
        env.server
            .query("INFO clients")
            .contains("connected_clients:18")
            .then_some(())
    });
    let socket_url = format!("redis+unix://{}", env.dir.path("redis.sock").display());

    let report = Report::parse(&doctor_at(&env.dir, &socket_url, &["--json"]));
    assert_eq!(report.problems(), ["redis.connections"], "{}", report.json);

    connections.extend((0..3).map(|_| connect()));
    let full = wait_for("a full server", || {
        Some(env.doctor(&[])).filter(|output| code(output) == 69)
    });
    assert!(err(&full).contains("too many clients"), "{full:?}");

    connections.truncate(17);
    wait_for("the disconnects", || {
        (code(&env.doctor(&[])) == 1).then_some(())
    });
    run_remedy(report.remedy("redis.connections"));
    assert_eq!(env.report().problems(), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn semaphore_is_not_reported_as_foreign_key() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let args = [
        "run",
        "pool",
        "--permits",
        "1/5",
        "--ttl",
        "60s",
        "--",
        "sleep",
        "60",
    ];
    let mut command = env.dir.leasehold(&args);
    command.env("LEASEHOLD_URL", env.server.plain_url());
    let mut holder = env.dir.start_command("holder", command);
    wait_for("the lock", || {
        env.server
            .keys()
            .contains(&"leasehold:pool".to_owned())
            .then_some(())
    });

    assert_eq!(env.report().severity("redis.names.foreign"), "ok");
    holder.signal("TERM");
    holder.wait();
}
