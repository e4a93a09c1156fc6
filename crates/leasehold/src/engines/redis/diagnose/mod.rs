//! The checks of a Redis server, in order.

mod clock;
mod keys;
mod network;
mod permissions;
mod recovery;
mod replication;
mod server;
mod storage;
mod topology;

pub use permissions::commands;

use super::NAME;
use crate::engines::redis::transport::config::Target;
use crate::error::Error;
use crate::finding::{Finding, Severity};
use crate::runtime::Runtime;
use crate::url::{CredentialSource, Scheme, Url};
use leasehold_core::ResourceName;
use server::{Server, cmd};
use std::time::Duration;

/// The minimum time between the first and the last reading of the clock.
const MIN_CLOCK_SAMPLE_PERIOD: Duration = Duration::from_millis(300);

/// Checks the server that `url` names. Runs on the thread of `runtime`.
///
/// # Errors
/// The server cannot be reached, rejects the credentials, or stops responding.
pub(crate) async fn diagnose(
    url: &Url,
    runtime: &Runtime,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let result = match url.scheme {
        Scheme::RedisSentinel => topology::check_sentinel(url, runtime, read_only).await,
        Scheme::RedisCluster => topology::check_cluster(url, runtime, read_only).await,
        _ => check_standalone(url, runtime, read_only).await,
    };
    result.map_err(|error| error.with_engine(NAME))
}

async fn check_standalone(
    url: &Url,
    runtime: &Runtime,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    check_server(
        Target {
            read_only,
            ..Target::parse(url, &CredentialSource::default())?
        },
        unique_name(),
        url,
        runtime,
    )
    .await
}

/// Checks one server, with `name` as the test lock.
async fn check_server(
    target: Target,
    name: ResourceName,
    url: &Url,
    runtime: &Runtime,
) -> Result<Vec<Finding>, Error> {
    let read_only = target.read_only;
    let server = Server::connect(target, name, url, runtime).await?;
    if read_only {
        return read_only_checks(&server).await;
    }

    let result = all_checks(&server).await;
    // Clean up after an error, too. A key that cannot be removed now expires by itself.
    server.clean_up().await;
    result
}

/// The name of a lock that no other client uses.
fn unique_name() -> ResourceName {
    ResourceName::new(&format!("leasehold-doctor:{:016x}", Runtime::unique_id()))
        .expect("it is short and has no control character")
}

async fn read_only_checks(server: &Server) -> Result<Vec<Finding>, Error> {
    let mut findings = replication::run_checks(server);
    findings.extend(storage::run_checks(server));
    findings.extend(network::run_checks(server, true));
    findings.extend(keys::run_checks(server).await?);
    findings.extend(network::check_slowlog(server).await?);
    Ok(findings)
}

async fn all_checks(server: &Server) -> Result<Vec<Finding>, Error> {
    let start = server.runtime.now();
    let conn = server.connection();

    // The server's clock is read before, between and after the other probes, to measure its rate.
    let mut readings = Vec::from_iter(clock::read_clock(server, conn).await?);
    let replica_clocks = match readings.first() {
        Some(primary) => clock::check_replicas(server, primary).await,
        None => None,
    };

    let latency = network::check_latency(server).await?;
    let (push, replies) = network::check_push(server).await?;
    readings.extend(clock::read_clock(server, conn).await?);
    let denials = permissions::probe_all(server, &replies).await?;
    let recovery = recovery::check(server).await?;
    let keys = keys::run_checks(server).await?;
    let slow = network::check_slowlog(server).await?;

    server
        .runtime
        .sleep_until(start + MIN_CLOCK_SAMPLE_PERIOD)
        .await;
    readings.extend(clock::read_clock(server, conn).await?);

    let counter = server.keys().counter;
    let counter = server
        .request_all(vec![cmd(["GET", &counter]), cmd(["PTTL", &counter])])
        .await?;

    let mut findings = replication::run_checks(server);
    findings.extend(storage::run_checks(server));
    findings.push(recovery);
    findings.extend(storage::check_writes(server, denials.write_result.as_ref()));
    findings.extend(clock::run_checks(server, &readings));
    findings.extend(replica_clocks);
    findings.extend(
        readings
            .last()
            .and_then(|reading| clock::check_counter(server, &counter, reading)),
    );
    findings.push(latency);
    findings.extend(network::run_checks(server, push.severity == Severity::Ok));
    findings.push(push);
    findings.extend(permissions::run_checks(server, &denials));
    findings.extend(keys);
    findings.extend(slow);

    Ok(findings)
}
