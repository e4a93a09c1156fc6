//! The cost of idle waiters.

use super::{Section, StepWorker, prepare_server, row};
use crate::contenders::Kind;
use crate::server::Server;
use crate::thresholds::Check;
use crate::{Error, Options, table};
use std::thread::sleep;
use std::time::{Duration, Instant};

const WAITERS: usize = 128;
const KEY: &str = "order:123:pay";

/// Measures 128 waiters in one process while another process holds the lock.
pub fn measure(server: &mut Server, options: &Options) -> Result<Section, Error> {
    let mut section = Section {
        name: "idle/cross".into(),
        intro: format!(
            "{WAITERS} tasks of one process wait for a lock that another process holds throughout; one run each."
        ),
        rows: vec![row([
            "contender",
            "requests/waiter/s",
            "client CPU, cores",
            "server CPU, cores",
        ])],
        ..Section::default()
    };
    let mut kinds = vec![Kind::OursViaRedis, Kind::Poll1];
    if !options.quick {
        kinds.insert(0, Kind::Ours);
    }
    if cfg!(feature = "rivals") && !options.quick {
        kinds.push(Kind::Rslock);
    }
    for kind in kinds {
        let polls = !matches!(kind, Kind::Ours | Kind::OursViaRedis);
        let millis = match (options.quick, polls) {
            (true, true) => 1_000,
            (true, false) => 2_100,
            (false, true) => 3_000,
            (false, false) => 10_000,
        };
        let rates = measure_idle(server, options, kind, Duration::from_millis(millis))?;
        let [requests, client, server_cpu] = rates.map(table::number);
        section
            .rows
            .push(row([kind.name(), &requests, &client, &server_cpu]));
        if !polls {
            let name = format!("requests per idle waiter and second, {kind}");
            section
                .checks
                .push(Check::new(name, "≤ 0.5".into(), requests, rates[0] <= 0.5));
        }
    }
    Ok(section)
}

/// Returns the requests per waiter and second, the client's CPU usage, and the server's.
fn measure_idle(
    server: &mut Server,
    options: &Options,
    kind: Kind,
    duration: Duration,
) -> Result<[f64; 3], Error> {
    prepare_server(server)?;
    let holder = occupy(server, options, kind)?;
    let mut waiters = StepWorker::start(server, kind, vec![KEY.into(); WAITERS], options)?;
    waiters.step("wait")?;
    // By then every waiter has sent its first request.
    sleep(Duration::from_millis(500));
    server.query::<()>(&["CONFIG", "RESETSTAT"])?;
    let started = Instant::now();
    let client = waiters.step("status")?.cpu;
    let cpu = server.cpu_time()?;
    sleep(duration);
    let requests = kind.count_requests(&server.command_counts()?, true);
    let client = waiters.step("status")?.cpu - client;
    let cpu = server.cpu_time()? - cpu;
    let seconds = started.elapsed().as_secs_f64();
    if let Some(mut holder) = holder {
        waiters.step("release")?;
        holder.step("release")?;
        holder.finish()?;
    }
    waiters.finish()?;
    Ok([
        requests as f64 / WAITERS as f64 / seconds,
        client as f64 / 1e9 / seconds,
        cpu as f64 / 1e9 / seconds,
    ])
}

/// Holds the lock in a way that blocks the waiters of `kind`.
fn occupy(server: &mut Server, options: &Options, kind: Kind) -> Result<Option<StepWorker>, Error> {
    if matches!(kind, Kind::Ours | Kind::OursViaRedis) {
        let mut holder = StepWorker::start(server, kind, vec![KEY.into()], options)?;
        holder.step("acquire")?;
        return Ok(Some(holder));
    }
    server.query::<()>(&["SET", KEY, "somebody else"])?;
    Ok(None)
}
