//! The simulated servers, which execute each request instantly at the current virtual time.

mod bucket;
mod commits;
mod database;
mod etcd;
pub(crate) mod failover;
mod kubernetes;

use crate::executor::{START_TIME, now};
use crate::fault::FaultKind;
use crate::scenario::{Scenario, StoreKind};
use crate::writes::Writes;
use chrono::{DateTime, Utc};
use leasehold::simulation::{NetworkRequest, NetworkResponse};
use leasehold::{ClaimId, Instant};
use leasehold_core::access::AccessRecord;
use leasehold_core::table::Record;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// The preferred store of a fallback pair.
pub(crate) const FIRST_DATABASE_URL: &str = "simulated://first";

/// A database that is used alone, or as the fallback.
pub(crate) const DATABASE_URL: &str = "simulated://database";

/// The `max_ttl` in the URL of Redlock.
pub(crate) const MAX_TTL: Duration = Duration::from_secs(90);

pub(crate) trait Store {
    fn execute(&mut self, request: &NetworkRequest) -> NetworkResponse;

    /// For how many locks a request occupies the server.
    fn cost(&self, _: &NetworkRequest) -> u32 {
        1
    }

    fn writes(&self) -> Writes;

    /// Deletes a lock behind its clients' backs.
    fn delete_record(&mut self, name: &str);

    /// Empty if the lock has no record.
    fn record_text(&self, name: &str) -> String;

    /// The record in which a fallback's database says which store is in use.
    fn access_record(&self) -> Option<AccessRecord> {
        None
    }

    /// How long the response to the last request waits for its commit.
    fn response_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// True if the requests of one connection cannot overtake each other.
    fn keeps_order(&self) -> bool {
        false
    }

    /// Applies a step of a failover. Returns false if the servers are in no state for it.
    fn change_servers(&mut self, _: failover::Step) -> bool {
        false
    }

    /// How the server of a connection has died, if it has.
    fn death_of(&mut self, _pool: u64) -> Option<FaultKind> {
        None
    }

    /// When a claim's lease expires. `None` if the claim holds no lock, or the store has no clock.
    fn lease_end(&self, _name: &str, _claim: ClaimId) -> Option<Duration> {
        None
    }
}

/// When a claim's lease expires, in a record whose times are relative to the Unix time `base_us`.
pub(crate) fn lease_in_record(text: &str, base_us: u64, claim: ClaimId) -> Option<Duration> {
    let record = Record::read(text, Instant::from_nanos(base_us * 1000), 1).ok()?;
    // An earlier grant that never reached the client may still be in its `lock_delay`.
    let hold = record.holds.iter().rfind(|hold| hold.claim == claim)?;
    Some(Duration::from_nanos(hold.lease_end.as_nanos()).saturating_sub(START_TIME))
}

pub(crate) fn new(scenario: &Scenario) -> Box<dyn Store> {
    let kind = scenario.store;
    match kind {
        StoreKind::Etcd => Box::<etcd::Etcd>::default(),
        StoreKind::Bucket | StoreKind::BucketWithoutTimes => {
            Box::new(bucket::Bucket::new(kind == StoreKind::Bucket))
        }
        StoreKind::Kubernetes => Box::new(kubernetes::ApiServer::new(31)),
        StoreKind::OldKubernetes => Box::new(kubernetes::ApiServer::new(24)),
        // Redis is simulated in its own module, but may fall back to a database.
        _ => Box::new(database::Databases::new(scenario)),
    }
}

pub(crate) fn url(kind: StoreKind) -> &'static str {
    match kind {
        StoreKind::Database => DATABASE_URL,
        StoreKind::Fallback => FIRST_DATABASE_URL,
        StoreKind::Redis | StoreKind::RedisFallback => "redis://redis-0-0.invalid",
        StoreKind::Redlock => {
            "redlock://redis-0-0.invalid,redis-1-0.invalid,redis-2-0.invalid?max_ttl=90s"
        }
        StoreKind::Sentinel => "redis+sentinel://s0.invalid,s1.invalid,s2.invalid/primary",
        StoreKind::Cluster => {
            "redis+cluster://redis-0-0.invalid,redis-1-0.invalid,redis-2-1.invalid"
        }
        StoreKind::Etcd => "etcd://etcd.invalid",
        StoreKind::Bucket | StoreKind::BucketWithoutTimes => {
            "s3://locks?endpoint=http://s3.invalid&region=simulated"
        }
        StoreKind::Kubernetes | StoreKind::OldKubernetes => {
            concat!(
                "kubernetes://jobs?kubeconfig=",
                env!("CARGO_MANIFEST_DIR"),
                "/kubeconfig.yml"
            )
        }
    }
}

pub(crate) fn status(status: u16) -> NetworkResponse {
    NetworkResponse {
        status,
        ..NetworkResponse::default()
    }
}

fn ok(body: impl Into<Vec<u8>>) -> NetworkResponse {
    NetworkResponse {
        body: body.into(),
        ..status(200)
    }
}

type Subscriber = UnboundedSender<Vec<u8>>;

fn subscription() -> (Subscriber, NetworkResponse) {
    let (subscriber, stream) = unbounded_channel();
    (
        subscriber,
        NetworkResponse {
            stream: Some(stream),
            ..status(200)
        },
    )
}

pub(crate) fn date(seconds: u64) -> DateTime<Utc> {
    DateTime::from_timestamp(seconds as i64, 0).unwrap_or_default()
}

fn current_second() -> DateTime<Utc> {
    date((START_TIME + now()).as_secs())
}
