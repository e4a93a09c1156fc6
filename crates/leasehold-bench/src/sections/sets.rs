//! How many round trips it takes to acquire a free set of locks.

use super::{Section, row};
use crate::delay::DelayProxy;
use crate::server::Server;
use crate::thresholds::Check;
use crate::worker::new_runtime;
use crate::{Error, Options, table};
use leasehold::Client;
use std::time::{Duration, Instant};

pub const NAME: &str = "sets/cross";

const SET_SIZE: usize = 100;

/// Long enough that the work of the client and the server hardly counts.
const DELAY: Duration = Duration::from_millis(200);

/// Measures each store behind a proxy that adds latency.
pub fn measure(server: &mut Server, options: &Options) -> Result<Section, Error> {
    let mut section = Section {
        name: NAME.into(),
        intro: format!(
            "The time to acquire a free set of {SET_SIZE} locks. The slowest of all repetitions."
        ),
        rows: vec![row(["store", "round trip", "round trips"])],
        ..Section::default()
    };
    let runtime = new_runtime(options.workers)?;
    let mut add_store = |store: &str, url: &str, port: u16, limit: f64| {
        let proxy = DelayProxy::start(port, DELAY)?;
        let round_trip = proxy.measure_round_trip()?;
        let slowest = runtime.block_on(slowest_acquire(&proxy.reroute(url), options))?;
        let round_trips = slowest.div_duration_f64(round_trip);

        let text = table::number(round_trips);
        section.rows.push(row([
            store,
            &table::time(round_trip.as_nanos() as f64),
            &text,
        ]));
        section.checks.push(Check::new(
            format!("round trips for a set of {SET_SIZE} locks on {store}"),
            format!("≤ {limit}"),
            text,
            round_trips.round() <= limit,
        ));
        Ok::<(), Error>(())
    };

    server.reset()?;
    add_store("Redis", &server.url(), server.port(), 3.0)?;

    #[cfg(feature = "rivals")]
    {
        let postgres = leasehold_testkit::postgres::PostgresServer::start();
        add_store("PostgreSQL", &postgres.url(), postgres.port(), 5.0)?;

        let mariadb = leasehold_testkit::mysql::MysqlServer::start();
        mariadb.query("CREATE DATABASE app");
        add_store("MariaDB", &mariadb.url("app"), mariadb.port(), 5.0)?;
    }

    Ok(section)
}

async fn slowest_acquire(url: &str, options: &Options) -> Result<Duration, Error> {
    let client = Client::connect(url).await?;
    let set = client.lock_all((0..SET_SIZE).map(|n| format!("item:{n}")))?;

    // This opens all of the client's connections.
    set.acquire().await?.release().await?;

    let mut slowest = Duration::ZERO;
    for _ in 0..options.repeats() {
        let started = Instant::now();
        let guards = set.acquire().await?;
        slowest = slowest.max(started.elapsed());

        guards.release().await?;
    }

    client.shutdown().await;
    Ok(slowest)
}
