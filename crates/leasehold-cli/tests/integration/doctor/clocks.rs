//! The checks of `leasehold doctor` for the clock and the token counter of a Redis server.

use super::*;

/// Starts a proxy that adds `skew` seconds to each unpipelined `TIME` reply. Returns its URL.
fn with_other_clock(
    server: &Server,
    ahead: std::sync::Arc<std::sync::atomic::AtomicI64>,
) -> String {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};
    use std::sync::atomic::Ordering;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (here, there) = (listener.local_addr().unwrap().port(), server.port());
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (mut client, mut server) =
                (client.unwrap(), TcpStream::connect(("127.0.0.1", there)).unwrap());
            let (mut from_client, mut to_server) =
                (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || {
                let _ = std::io::copy(&mut from_client, &mut to_server);
                let _ = to_server.shutdown(Shutdown::Both);
            });
            let ahead = ahead.clone();
            std::thread::spawn(move || {
                let mut bytes = vec![0; 1 << 16];
                while let Ok(count @ 1..) = server.read(&mut bytes) {
                    let text = String::from_utf8_lossy(&bytes[..count]).into_owned();
                    let parts: Vec<&str> = text.split("\r\n").collect();
                    let sent = match parts[..] {
                        ["*2", "$10", seconds, size, micros, ""] => {
                            let seconds =
                                seconds.parse::<i64>().unwrap() + ahead.load(Ordering::Relaxed);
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
    format!("redis://127.0.0.1:{here}")
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_clock_that_is_off_is_told_and_one_that_jumps_is_a_danger() {
    use std::sync::atomic::{AtomicI64, Ordering};
    let site = Site::new(&HEALTHY);
    let ahead = std::sync::Arc::new(AtomicI64::new(0));
    let url = with_other_clock(&site.server, ahead.clone());
    let report = || Report::of(&doctor_at(&site.place, &url, &["--json"]));
    assert_eq!(report().bad(), [""; 0]);
    for off in [-3600, 30] {
        // The previous run raised the token counter to the real time.
        site.server.query("FLUSHALL");
        ahead.store(off, Ordering::Relaxed);
        let seen = report();
        assert_eq!((seen.bad(), seen.code), (vec!["redis.clock"], 1), "{}", seen.all);
        let seen = seen.check("redis.clock")["seen"].as_str().unwrap().to_owned();
        assert!(seen.contains(if off < 0 { "behind" } else { "ahead of" }), "{seen}");
    }
    ahead.store(0, Ordering::Relaxed);
    // Keep moving the clock forward.
    let done = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let (steps, over) = (ahead.clone(), done.clone());
    let stepper = std::thread::spawn(move || {
        while !over.load(Ordering::Relaxed) {
            steps.fetch_add(5, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    let seen = report();
    done.store(true, Ordering::Relaxed);
    stepper.join().unwrap();
    assert_eq!((seen.code, seen.severity("redis.clock_rate")), (2, "danger"), "{}", seen.all);
    assert!(
        seen.check("redis.clock_rate")["seen"].as_str().unwrap().contains("gained"),
        "{}",
        seen.all
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_replica_whose_clock_is_off_is_told() {
    use std::sync::atomic::{AtomicI64, Ordering};
    let (site, other) = (Site::new(&HEALTHY), Place::new());
    let replica = Server::start(&other, &[]);
    let ahead = std::sync::Arc::new(AtomicI64::new(0));
    let url = with_other_clock(&replica, ahead.clone());
    // The primary reports the port that the replica announces.
    replica.query(&format!("CONFIG SET replica-announce-port {}", url.rsplit(':').next().unwrap()));
    replica.query(&format!("REPLICAOF 127.0.0.1 {}", site.server.port()));
    until("the replica", || {
        site.server.query("INFO replication").contains("state=online").then_some(())
    });
    site.server.query("CONFIG SET min-replicas-to-write 1");
    assert_eq!(site.report().severity("redis.replica_clocks"), "ok");
    for (off, told) in [(25, "expire that much earlier"), (-25, "expire that much later")] {
        ahead.store(off, Ordering::Relaxed);
        let report = site.report();
        assert_eq!((report.bad(), report.code), (vec!["redis.replica_clocks"], 1));
        let means = report.check("redis.replica_clocks")["means"].as_str().unwrap();
        assert!(means.contains(told), "{means}");
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_counter_that_is_no_counter_is_told_and_one_ahead_of_the_clock_too() {
    let site = Site::new(&HEALTHY);
    let far = 1u64 << 52;
    site.server.query(&format!("SET \"leasehold:\\x01token\" {far}"));
    let report = site.report();
    assert_eq!((report.code, report.bad()), (1, vec!["redis.counter"]));
    site.server.query("DEL \"leasehold:\\x01token\"");
    site.server.query("RPUSH \"leasehold:\\x01token\" x");
    let report = site.report();
    assert_eq!((report.code, report.severity("redis.counter")), (2, "danger"));
    paste(report.remedy("redis.counter"));
    assert_eq!(site.report().bad(), [""; 0]);
}
