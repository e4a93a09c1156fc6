//! The checks of a Redis server, in order.

mod clock;
mod keys;
mod network;
mod replication;
mod rights;
mod server;
mod storage;
mod topology;

pub use rights::commands;

use super::NAME;
use crate::engines::redis::transport::config::{RedisOptions, Target};
use crate::error::Error;
use crate::finding::{Finding, Severity};
use crate::url::{Scheme, Url};
use crate::world::World;
use leasehold_core::ResourceName;
use server::{Server, words};
use std::time::Duration;

/// The minimum time between the first and the last reading of the clock.
const APART: Duration = Duration::from_millis(300);

/// Checks the server that `url` names. Runs on the thread of `world`.
///
/// # Errors
/// The server cannot be reached, rejects the credentials, or stops responding.
pub(crate) async fn diagnose(
    url: &str,
    world: &World,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let checked = match Url::parse(url).scheme() {
        Some(Scheme::RedisSentinel) => topology::sentinel(url, world, read_only).await,
        Some(Scheme::RedisCluster) => topology::cluster(url, world, read_only).await,
        _ => one(url, world, read_only).await,
    };
    checked.map_err(|error| error.on(NAME))
}

async fn one(url: &str, world: &World, read_only: bool) -> Result<Vec<Finding>, Error> {
    check(Target { read_only, ..Target::read(url, &RedisOptions::new())? }, own_name(), url, world)
        .await
}

/// Checks one server, with `name` as the test lock.
async fn check(
    target: Target,
    name: ResourceName,
    url: &str,
    world: &World,
) -> Result<Vec<Finding>, Error> {
    let read_only = target.read_only;
    let server = Server::of(target, name, url, world).await?;
    if read_only {
        return settings(&server).await;
    }
    let checked = all(&server).await;
    // Clean up after an error, too. A key that cannot be removed now expires by itself.
    server.clean_up().await;
    checked
}

/// The name of a lock that no other client uses.
fn own_name() -> ResourceName {
    ResourceName::new(&format!("leasehold-doctor:{:016x}", World::unique()))
        .expect("it is short and has no control character")
}

async fn settings(server: &Server) -> Result<Vec<Finding>, Error> {
    let mut findings = replication::checks(server);
    findings.extend(storage::checks(server));
    findings.extend(network::checks(server, true));
    findings.extend(keys::checks(server).await?);
    findings.extend(network::slow(server).await?);
    Ok(findings)
}

async fn all(server: &Server) -> Result<Vec<Finding>, Error> {
    let begun = server.world.now();
    let by = server.connection();
    let mut readings = Vec::from_iter(clock::read(server, by).await?);
    let replica_clocks = match readings.first() {
        Some(own) => clock::replicas(server, own).await,
        None => None,
    };
    let latency = network::latency(server).await?;
    let (push, pushes) = network::push(server).await?;
    readings.extend(clock::read(server, by).await?);
    let refused = rights::try_all(server, &pushes).await?;
    let keys = keys::checks(server).await?;
    let slow = network::slow(server).await?;
    server.world.sleep_until(begun + APART).await;
    readings.extend(clock::read(server, by).await?);
    let counter = server.keys().counter;
    let counter =
        server.request_all(vec![words(["GET", &counter]), words(["PTTL", &counter])]).await?;
    let mut findings = replication::checks(server);
    findings.extend(storage::checks(server));
    findings.extend(storage::writes(server, refused.wrote.as_ref()));
    findings.extend(clock::checks(server, &readings));
    findings.extend(replica_clocks);
    findings.extend(readings.last().and_then(|reading| clock::counter(server, &counter, reading)));
    findings.push(latency);
    findings.extend(network::checks(server, push.severity == Severity::Ok));
    findings.push(push);
    findings.extend(rights::checks(server, &refused));
    findings.extend(keys);
    findings.extend(slow);
    Ok(findings)
}
