//! Finds dangers for locks in a store. `leasehold doctor` prints the findings.

mod fallback;

pub use crate::finding::{Finding, Severity, text};

use crate::client::Client;
use crate::error::Error;
use crate::url::{Scheme, Url, clean_url};
use crate::world::{self, World};
use std::time::Duration;

/// Checks the store that `url` names, and its fallback, if there is one. Leaves nothing in the
/// store.
///
/// # Errors
/// The errors of [`Client::connect`]. If there is a fallback, the first store may be down.
///
/// # Cancel safety
/// If the future is dropped, the keys of the checks expire within 30 s.
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), leasehold::Error> {
/// for finding in leasehold::diagnose::diagnose("redis://localhost", None).await? {
///     println!("{:?}: {}", finding.severity, finding.title);
/// }
/// # Ok(())
/// # }
/// ```
pub async fn diagnose(url: &str, fallback: Option<&str>) -> Result<Vec<Finding>, Error> {
    on_own_thread(url, fallback, false).await
}

/// Runs those checks of [`diagnose`] that only read, which are mainly those of a server's settings.
///
/// # Errors
/// Those of [`diagnose`].
///
/// # Cancel safety
/// Nothing is changed.
pub async fn diagnose_read_only(url: &str, fallback: Option<&str>) -> Result<Vec<Finding>, Error> {
    on_own_thread(url, fallback, true).await
}

async fn on_own_thread(
    url: &str,
    fallback: Option<&str>,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let world = World::with_thread("leasehold-doctor")
        .map_err(|error| Error::unavailable("the system refuses a thread").caused_by(error))?;
    let thread = Thread(world.clone());
    let (url, fallback) = (clean_url(url)?, fallback.map(clean_url).transpose()?);
    let findings =
        world.run(async move { all(&url, fallback.as_deref(), &thread.0, read_only).await });
    findings.await.unwrap_or_else(|| Err(Error::unavailable("the checks ended early")))
}

/// Ends the thread of the checks.
struct Thread(World);

impl Drop for Thread {
    fn drop(&mut self) {
        self.0.stop();
    }
}

async fn all(
    url: &str,
    fallback: Option<&str>,
    world: &World,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let mut findings = of_stores(url, fallback, world, read_only).await?;
    findings.extend([url].into_iter().chain(fallback).filter_map(tls_opt_out));
    Ok(findings)
}

fn tls_opt_out(url: &str) -> Option<Finding> {
    let url = Url::parse(url);
    let seen = format!("{}: {}", url.title(), url.opt_out()?.1);
    let title = match url.missing_tls() {
        Some(_) => "the connection is not encrypted",
        None => "the server's certificate is not fully verified",
    };
    Some(Finding::warning("tls.verify", title, seen).means(url.tls_warning()?))
}

async fn of_stores(
    url: &str,
    fallback: Option<&str>,
    world: &World,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let Some(database) = fallback else { return store(url, world, read_only).await };
    // The database must be up, unlike the first store.
    let second = store(database, world, read_only).await?;
    let first = store(url, world, read_only).await;
    let mut findings = first.unwrap_or_else(|error| vec![fallback::first_is_down(&error)]);
    findings.extend(second);
    if !read_only && !findings.iter().any(forbids_locks) {
        findings.extend(fallback::checks(url, database).await?);
    }
    Ok(findings)
}

#[cfg_attr(
    not(any(
        feature = "kubernetes",
        feature = "mysql",
        feature = "objects",
        feature = "postgres",
        feature = "redis",
        feature = "sqlite"
    )),
    allow(unused_variables, reason = "the other stores need no thread")
)]
async fn store(url: &str, world: &World, read_only: bool) -> Result<Vec<Finding>, Error> {
    let (mut findings, latency) = match Url::parse(url).scheme() {
        // All their checks write, or need the permission to.
        Some(Scheme::Objects | Scheme::Kubernetes) if read_only => return Ok(Vec::new()),
        #[cfg(feature = "sqlite")]
        Some(Scheme::Sqlite) => {
            return crate::engines::sqlite::diagnose::diagnose(url, world).await;
        }
        #[cfg(feature = "redis")]
        Some(Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster) => {
            return crate::engines::redis::diagnose::diagnose(url, world, read_only).await;
        }
        #[cfg(feature = "redis")]
        Some(Scheme::Redlock) => {
            return crate::engines::redis::redlock::diagnose::diagnose(url, world, read_only).await;
        }
        #[cfg(feature = "postgres")]
        Some(Scheme::Postgres) => (
            crate::engines::postgres::diagnose::diagnose(url, world, read_only).await?,
            "postgres.latency",
        ),
        #[cfg(feature = "mysql")]
        Some(Scheme::MySql) => {
            (crate::engines::mysql::diagnose::diagnose(url, world).await?, "mysql.latency")
        }
        Some(Scheme::Etcd) => (Vec::new(), "etcd.latency"),
        Some(Scheme::ZooKeeper) => (Vec::new(), "zookeeper.latency"),
        #[cfg(feature = "objects")]
        Some(Scheme::Objects) => {
            (crate::engines::objects::diagnose::diagnose(url, world).await?, "objects.latency")
        }
        #[cfg(feature = "kubernetes")]
        Some(Scheme::Kubernetes) => {
            let findings = crate::engines::kubernetes::diagnose::diagnose(url, world).await?;
            // Without all permissions, the next check fails, and says less.
            if findings.iter().any(|finding| finding.severity == Severity::Danger) {
                return Ok(findings);
            }
            (findings, "kubernetes.latency")
        }
        // A store in memory has no checks. An unknown scheme is an error, as for a client.
        _ => return Client::connect(url).await.map(|_| Vec::new()),
    };
    if !read_only && !findings.iter().any(forbids_locks) {
        findings.push(measure(url, latency).await?);
    }
    Ok(findings)
}

/// True if a lock of the checks would do the harm that this finding warns of.
fn forbids_locks(finding: &Finding) -> bool {
    finding.id == "mysql.empty"
}

/// Measures locks and releases of a name of its own.
async fn measure(url: &str, id: &'static str) -> Result<Finding, Error> {
    let client = connect(url).await?;
    let lock = client.mutex(own_name())?;
    let mut times = Vec::new();
    // A store that allows one write per second would take most of a minute for all rounds.
    while times.len() < 20 && times.iter().sum::<Duration>() < Duration::from_secs(5) {
        let begun = world::boottime();
        if let Some(guard) = lock.try_acquire().await? {
            guard.release().await?;
        }
        times.push(world::boottime().since(begun));
    }
    client.shutdown().await;
    times.sort();
    let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
    let seen = format!("a lock and its release took {median:.1?}, and {longest:.1?} at most");
    Ok(if longest < Duration::from_millis(500) {
        Finding::ok(id, "the server answers in time", seen)
    } else {
        Finding::warning(id, "the server is slow", seen)
            .means("A lease may end before its renewal is answered; choose a longer TTL.")
    })
}

async fn connect(url: &str) -> Result<Client, Error> {
    Client::builder().label("doctor".to_owned()).connect(url).await
}

/// Returns the name of a lock that no other process uses.
fn own_name() -> String {
    format!("leasehold-doctor:{}", std::process::id())
}
