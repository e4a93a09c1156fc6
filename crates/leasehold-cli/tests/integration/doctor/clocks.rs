//! The checks of `leasehold doctor` for the clock and the token counter of a Redis server.

use super::{HEALTHY_CONFIG, Report, TestEnv, doctor_at, run_remedy};
use crate::support::server::Server;
use crate::support::{TestDir, wait_for};
use std::time::Duration;

/// Starts a proxy that adds `skew` seconds to each unpipelined `TIME` reply. Returns its URL.
fn skewed_clock_proxy(
    server: &Server,
    skew: std::sync::Arc<std::sync::atomic::AtomicI64>,
) -> String {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::sync::atomic::Ordering;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy_port = listener.local_addr().unwrap().port();
    let server_port = server.port();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.unwrap();
            let mut server = TcpStream::connect(("127.0.0.1", server_port)).unwrap();
            let mut from_client = client.try_clone().unwrap();
            let mut to_server = server.try_clone().unwrap();
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut from_client, &mut to_server);
                let _ = to_server.shutdown(Shutdown::Both);
            });
            let skew = skew.clone();
            std::thread::spawn(move || {
                let mut bytes = vec![0; 1 << 16];
                while let Ok(count @ 1..) = server.read(&mut bytes) {
                    let text = String::from_utf8_lossy(&bytes[..count]).into_owned();
                    let parts: Vec<&str> = text.split("\r\n").collect();
                    let sent = match parts[..] {
                        ["*2", "$10", seconds, size, micros, ""] => {
                            let seconds =
                                seconds.parse::<i64>().unwrap() + skew.load(Ordering::Relaxed);
                            client.write_all(
                                format!("*2\r\n$10\r\n{seconds}\r\n{size}\r\n{micros}\r\n")
                                    .as_bytes(),
                            )
                        }
                        _ => client.write_all(&bytes[..count]),
                    };
                    if sent.is_err() {
                        break;
                    }
                }
                let _ = client.shutdown(Shutdown::Both);
            });
        }
    });
    format!("redis://127.0.0.1:{proxy_port}")
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn clock_offset_is_warning_and_clock_jump_is_danger() {
    use std::sync::atomic::{AtomicI64, Ordering};
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let skew = std::sync::Arc::new(AtomicI64::new(0));
    let url = skewed_clock_proxy(&env.server, skew.clone());

    let run_doctor = || Report::parse(&doctor_at(&env.dir, &url, &["--json"]));
    assert_eq!(run_doctor().problems(), [""; 0]);

    for offset in [-3600, 30] {
        // The previous run raised the token counter to the real time.
        env.server.query("FLUSHALL");
        skew.store(offset, Ordering::Relaxed);

        let report = run_doctor();
        assert_eq!(
            (report.problems(), report.code),
            (vec!["redis.clock"], 1),
            "{}",
            report.json
        );

        let detail = report.check("redis.clock")["seen"]
            .as_str()
            .unwrap()
            .to_owned();
        assert!(
            detail.contains(if offset < 0 { "behind" } else { "ahead of" }),
            "{detail}"
        );
    }

    skew.store(0, Ordering::Relaxed);
    // Keep moving the clock forward.
    let done = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let thread_skew = skew.clone();
    let should_stop = done.clone();
    let stepper = std::thread::spawn(move || {
        while !should_stop.load(Ordering::Relaxed) {
            thread_skew.fetch_add(5, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    let report = run_doctor();
    done.store(true, Ordering::Relaxed);
    stepper.join().unwrap();
    assert_eq!(
        (report.code, report.severity("redis.clock_rate")),
        (2, "danger"),
        "{}",
        report.json
    );
    assert!(
        report.check("redis.clock_rate")["seen"]
            .as_str()
            .unwrap()
            .contains("gained"),
        "{}",
        report.json
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn replica_clock_offset_is_reported() {
    use std::sync::atomic::{AtomicI64, Ordering};
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let replica_dir = TestDir::new();
    let replica = Server::start(&replica_dir, &[]);
    let skew = std::sync::Arc::new(AtomicI64::new(0));
    let url = skewed_clock_proxy(&replica, skew.clone());
    // The primary reports the port that the replica announces.
    replica.query(&format!(
        "CONFIG SET replica-announce-port {}",
        url.rsplit(':').next().unwrap()
    ));
    replica.query(&format!("REPLICAOF 127.0.0.1 {}", env.server.port()));
    wait_for("the replica", || {
        env.server
            .query("INFO replication")
            .contains("state=online")
            .then_some(())
    });

    env.server.query("CONFIG SET min-replicas-to-write 1");
    assert_eq!(env.report().severity("redis.replica_clocks"), "ok");

    for (offset, expected) in [
        (25, "expire that much earlier"),
        (-25, "expire that much later"),
    ] {
        skew.store(offset, Ordering::Relaxed);
        let report = env.report();
        assert_eq!(
            (report.problems(), report.code),
            (vec!["redis.replica_clocks"], 1)
        );
        let impact = report.check("redis.replica_clocks")["means"]
            .as_str()
            .unwrap();
        assert!(impact.contains(expected), "{impact}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn invalid_or_future_token_counter_is_reported() {
    let env = TestEnv::new(&HEALTHY_CONFIG);
    let far_future = 1u64 << 52;
    env.server
        .query(&format!("SET \"leasehold:\\x01token\" {far_future}"));
    let report = env.report();
    assert_eq!((report.code, report.problems()), (1, vec!["redis.counter"]));
    env.server.query("DEL \"leasehold:\\x01token\"");
    env.server.query("RPUSH \"leasehold:\\x01token\" x");
    let report = env.report();
    assert_eq!(
        (report.code, report.severity("redis.counter")),
        (2, "danger")
    );
    run_remedy(report.remedy("redis.counter"));
    assert_eq!(env.report().problems(), [""; 0]);
}
