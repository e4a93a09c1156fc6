//! The client's cost of holding very many locks.

use super::{Section, StepWorker, prepare_server, row};
use crate::contenders::Kind;
use crate::server::Server;
use crate::thresholds::Check;
use crate::{Error, Options, table};
use std::thread::sleep;
use std::time::{Duration, Instant};

const LOCK_COUNT: usize = 100_000;

/// Holds 100 000 locks with a TTL of 30 s for 60 s.
pub fn measure(server: &mut Server, options: &Options) -> Result<Section, Error> {
    let seconds = if options.quick { 10 } else { 60 };
    prepare_server(server)?;
    let keys = (0..LOCK_COUNT).map(|n| format!("order:{n}:pay")).collect();
    let mut worker = StepWorker::start(server, Kind::Ours, keys, options)?;
    let started = Instant::now();
    worker.step("acquire")?;
    let acquire_s = started.elapsed().as_secs_f64();
    server.query::<()>(&["CONFIG", "RESETSTAT"])?;
    let started = Instant::now();
    let cpu = server.cpu_time()?;
    let before = worker.step("status")?;
    sleep(Duration::from_secs(seconds));
    let after = worker.step("status")?;
    let elapsed = started.elapsed().as_secs_f64();
    let cpu = server.cpu_time()? - cpu;
    let requests = Kind::Ours.count_requests(&server.command_counts()?, false) as f64 / elapsed;
    if !options.quick {
        worker.step("release")?;
        worker.finish()?;
    }

    let cores = |cpu: u64| cpu as f64 / 1e9 / elapsed;
    let [client, server_cpu] = [cores(after.cpu - before.cpu), cores(cpu)];
    let text = [
        acquire_s,
        client,
        server_cpu,
        requests,
        after.min_remaining_ms as f64 / 1e3,
    ]
    .map(table::number);
    let [in_doubt, lost] = [after.in_doubt_checks, after.lost].map(|count| count.to_string());
    let intro = format!(
        "{LOCK_COUNT} locks of one client, TTL 30 s, held for {seconds} s, one run. A lock is in doubt with less than a third of its lease left. Every guard is checked each second, and the client's \
                 CPU time excludes these checks."
    );
    let header = [
        "taken in, s",
        "client CPU, cores",
        "server CPU, cores",
        "requests/s",
        "least lease left, s",
        "seen in doubt",
        "lost",
    ];
    let cells = [
        &text[0], &text[1], &text[2], &text[3], &text[4], &in_doubt, &lost,
    ]
    .map(String::as_str);
    let checks = vec![
        Check::new(
            format!("client CPU for {LOCK_COUNT} held locks, {seconds} s"),
            "≤ 0.15 core".into(),
            text[1].clone(),
            client <= 0.15,
        ),
        Check::new(
            "of them in doubt, lost".into(),
            "0, 0".into(),
            format!("{in_doubt}, {lost}"),
            (after.in_doubt_checks, after.lost) == (0, 0),
        ),
    ];
    Ok(Section {
        name: "held/cross".into(),
        intro,
        rows: vec![row(header), row(cells)],
        checks,
        violations: Vec::new(),
    })
}
