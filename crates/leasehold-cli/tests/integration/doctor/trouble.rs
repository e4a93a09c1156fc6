//! Redis servers that are slow, frozen, down or out of connections.

use super::*;

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_command_that_held_the_server_up_is_named_without_its_arguments() {
    let site = Site::new(&HEALTHY);
    let busy = "local till = redis.call('TIME')[1] + 3 repeat until tonumber(redis.call('TIME')[1]) >= till";
    site.server.query(&format!("EVAL \"{busy}\" 0 hunter2"));
    let output = site.doctor(&["--json"]);
    assert!(!out(&output).contains("hunter2"));
    let report = Report::of(&output);
    assert_eq!(report.severity("redis.slow"), "warning");
    assert!(
        report.check("redis.slow")["seen"].as_str().unwrap().starts_with("EVAL took "),
        "{}",
        report.check("redis.slow")
    );
    paste(report.remedy("redis.slow"));
    assert_eq!(site.report().severity("redis.slow"), "ok");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_server_that_is_stopped_or_gone_ends_the_doctor_within_seconds() {
    let mut site = Site::new(&HEALTHY);
    site.server.freeze();
    let begun = Instant::now();
    let output = site.doctor(&["--json"]);
    assert_eq!(
        (code(&output), Report::of(&output).ids()),
        (69, BTreeSet::from(["store".to_owned()])),
        "{output:?}"
    );
    assert!(
        begun.elapsed() < Duration::from_secs(10)
            && err(&output).contains("did not answer in time"),
        "{output:?}"
    );
    site.server.thaw();
    site.server.kill();
    let output = site.doctor(&[]);
    assert_eq!(code(&output), 69, "{output:?}");
    assert!(err(&output).contains("no connection to 127.0.0.1:"), "{output:?}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_server_that_stops_in_the_middle_ends_the_doctor_too() {
    let site = Site::new(&HEALTHY);
    site.server
        .query("EVAL \"for i = 1, 40000 do redis.call('SET', 'leasehold:' .. i, 'x') end\" 0");
    for pause_ms in [5, 40, 120, 250] {
        let mut command = site.place.leasehold(&["doctor"]);
        let mut running = site.place.start_command("doctor", {
            command.env("LEASEHOLD_URL", site.server.url());
            command
        });
        std::thread::sleep(Duration::from_millis(pause_ms));
        site.server.freeze();
        let begun = Instant::now();
        let ended = running.end().code();
        site.server.thaw();
        assert!(begun.elapsed() < Duration::from_secs(15), "{:?}", begun.elapsed());
        assert!(
            [Some(69), Some(1)].contains(&ended),
            "{ended:?}: {}",
            site.place.read("doctor.err")
        );
    }
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_server_without_connections_left_is_told() {
    let site =
        Site::new(&["--appendonly", "yes", "--maxclients", "20", "--unixsocket", "redis.sock"]);
    let connect = || std::net::TcpStream::connect(("127.0.0.1", site.server.port())).unwrap();
    let mut others: Vec<_> = (0..17).map(|_| connect()).collect();
    until("the connections", || {
        site.server.query("INFO clients").contains("connected_clients:18").then_some(())
    });
    let by_socket = format!("redis+unix://{}", site.place.path("redis.sock").display());
    let report = Report::of(&doctor_at(&site.place, &by_socket, &["--json"]));
    assert_eq!(report.bad(), ["redis.connections"], "{}", report.all);
    others.extend((0..3).map(|_| connect()));
    let full =
        until("a full server", || Some(site.doctor(&[])).filter(|output| code(output) == 69));
    assert!(err(&full).contains("too many clients"), "{full:?}");
    others.truncate(17);
    until("the disconnects", || (code(&site.doctor(&[])) == 1).then_some(()));
    paste(report.remedy("redis.connections"));
    assert_eq!(site.report().bad(), [""; 0]);
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn readers_and_semaphores_are_locks_of_ours() {
    let site = Site::new(&HEALTHY);
    let words = ["run", "pool", "--permits", "1/5", "--ttl", "60s", "--", "sleep", "60"];
    let mut hold = site.place.leasehold(&words);
    hold.env("LEASEHOLD_URL", site.server.url());
    let mut holder = site.place.start_command("holder", hold);
    until("the lock", || site.server.keys().contains(&"leasehold:pool".to_owned()).then_some(()));

    assert_eq!(site.report().severity("redis.names.foreign"), "ok");
    holder.signal("TERM");
    holder.end();
}
