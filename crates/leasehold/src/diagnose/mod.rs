//! Checks a store for conditions that endanger locks. `leasehold doctor` prints the findings.
//!
//! A store goes through three stages: the checks of its engine, a test of real locks with a
//! temporary name, and for some stores a measurement of the latency. The last two write to the
//! store, so they are skipped in a read-only run, or if an earlier finding shows that they could do
//! harm.

mod fallback;
mod lifecycle;
mod location;

pub use crate::finding::{Finding, Severity};

use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::finding::FindingCause;
use crate::runtime::{self, Runtime};
use crate::url::ignored_settings;
use crate::url::libpq_tls::LibpqTls;
use crate::url::{Scheme, Url, with_comment_hint};
use lifecycle::FailedStep;
use std::time::Duration;

/// Checks the store at `url`, and its fallback if there is one. Tests the full lifecycle of a
/// temporary mutex and semaphore. Only state that all locks share remains in the store, such as
/// tables and token counters.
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
    diagnose_text(url, fallback, false).await
}

/// Runs only the read-only checks of [`diagnose`], which mainly cover the server's settings.
///
/// # Errors
/// Those of [`diagnose`].
///
/// # Cancel safety
/// Nothing is changed.
pub async fn diagnose_read_only(url: &str, fallback: Option<&str>) -> Result<Vec<Finding>, Error> {
    diagnose_text(url, fallback, true).await
}

async fn diagnose_text(
    url: &str,
    fallback: Option<&str>,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let url = Url::parse(url)?;
    let fallback = fallback.map(Url::parse).transpose()?;
    diagnose_parsed(url, fallback, read_only).await
}

/// Like [`diagnose`] or [`diagnose_read_only`], for URLs that are already parsed. For the CLI.
///
/// # Errors
/// Those of [`diagnose`].
///
/// # Cancel safety
/// If the future is dropped, the keys of the checks expire within 30 s.
#[doc(hidden)]
pub async fn diagnose_parsed(
    url: Url,
    fallback: Option<Url>,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let runtime = Runtime::with_thread("leasehold-doctor")
        .map_err(|error| Error::unavailable("cannot start a thread").caused_by(error))?;
    // The task below takes the guard, so the thread stops when the checks are done.
    let thread = RuntimeGuard(runtime.clone());

    let findings = runtime.spawn_with_output(async move {
        check_all(&url, fallback.as_ref(), &thread.0, read_only).await
    });
    findings
        .await
        .unwrap_or_else(|| Err(Error::unavailable("the checks ended early")))
}

/// Stops the thread of the checks when it is dropped.
struct RuntimeGuard(Runtime);

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        self.0.stop();
    }
}

async fn check_all(
    url: &Url,
    fallback: Option<&Url>,
    runtime: &Runtime,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    [url]
        .into_iter()
        .chain(fallback)
        .try_for_each(ignored_settings::reject)?;
    let mut findings = check_stores(url, fallback, runtime, read_only).await?;
    for url in [url].into_iter().chain(fallback) {
        findings.extend(check_tls(url));
        findings.extend(location::check_settings(url));
    }

    let has_location = match url.scheme() {
        Scheme::Memory => false,
        // A lock file that is damaged or belongs to another user is not opened again.
        Scheme::Sqlite => !findings.iter().any(forbids_locks),
        _ => true,
    };
    if has_location && !read_only {
        findings.extend(location::run_checks(url, fallback).await);
    }

    Ok(findings)
}

/// Warns if the connection to a store is not encrypted or not verified, and names the setting that
/// causes it: one of libpq's (`from_env`), or else the URL's option that turns verification off.
fn check_tls(url: &Url) -> Option<Finding> {
    let warning = url.tls_warning()?;

    let from_env = LibpqTls::for_url(url).unverified_demand;
    let title = match url.missing_tls() {
        Some(_) if from_env.is_none() => "the connection is not encrypted",
        _ => "the server's certificate is not fully verified",
    };
    let setting = from_env.or_else(|| Some(url.opt_out()?.1))?;

    let detail = format!("{}: {setting}", url.title());
    Some(Finding::warning("tls.verify", title, detail).means(warning))
}

async fn check_stores(
    url: &Url,
    fallback: Option<&Url>,
    runtime: &Runtime,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let Some(database) = fallback else {
        return check_store(url, runtime, read_only).await;
    };

    // The database must be up, unlike the first store.
    let second = check_store(database, runtime, read_only).await?;
    let first = check_store(&url.without_replica_wait(), runtime, read_only).await;
    let mut findings =
        first.unwrap_or_else(|error| vec![fallback::first_store_unreachable(&error)]);
    // A client with a fallback cannot wait for replicas.
    findings.retain(|finding| finding.id != "redis.replicas.wait");
    findings.extend(second);

    if !read_only && !findings.iter().any(forbids_locks) {
        findings.extend(fallback::run_checks(url, database).await?);
    }
    Ok(findings)
}

/// Runs the engine-specific checks, and then those that acquire locks.
async fn check_store(url: &Url, runtime: &Runtime, read_only: bool) -> Result<Vec<Finding>, Error> {
    let (mut findings, latency_id) = match engine_checks(url, runtime, read_only).await {
        Err(error)
            if !read_only
                && error.kind() == ErrorKind::Permission
                && can_read(url).await == Ok(true) =>
        {
            // The credentials can read but not write, so run the checks that only read.
            let (mut findings, _) = engine_checks(url, runtime, true).await?;
            findings.push(FailedStep::at_connect(error).into_skipped());
            return Ok(findings);
        }
        result => result.map_err(|error| with_comment_hint(error, url))?,
    };

    if read_only || url.scheme == Scheme::Memory {
        return Ok(findings);
    }
    if let Some(cause) = findings.iter().find(|finding| forbids_locks(finding)) {
        findings.push(lifecycle::report_skipped(cause));
        return Ok(findings);
    }

    // If the SQLite file does not exist, test a temporary one instead of creating it.
    #[cfg(feature = "sqlite")]
    let stand_in = crate::engines::sqlite::diagnose::TempDatabase::if_absent(url)?;
    #[cfg(feature = "sqlite")]
    let url = stand_in.as_ref().map_or(url, |stand_in| stand_in.url());

    match lifecycle::run_checks(url, runtime).await {
        Ok(passed) => {
            findings.extend(passed);
            if let Some(id) = latency_id {
                findings.push(check_latency(url, id).await?);
            }
        }
        Err(failed) => findings.push(explain_failure(failed, url, &findings).await?),
    }

    Ok(findings)
}

/// Turns a failed step into a finding.
///
/// # Errors
/// The store cannot even be read, and no other finding explains that.
async fn explain_failure(
    failed: FailedStep,
    url: &Url,
    others: &[Finding],
) -> Result<Finding, Error> {
    let is_explained = others
        .iter()
        .any(|finding| finding.severity == Severity::Danger);
    let is_outage = |error: &Error| error.kind() == ErrorKind::Unavailable;

    match can_read(url).await {
        // The credentials can read but not write.
        Ok(true) if failed.is_denied() => Ok(failed.into_skipped()),
        // The store cannot be read either, and there is no other finding to report.
        Ok(false) | Err(_) if others.is_empty() && failed.is_before_first_grant() => {
            Err(failed.error)
        }
        // The store is down, and no finding says why.
        Err(error) if !is_explained && is_outage(&error) && is_outage(&failed.error) => {
            Err(failed.error)
        }
        _ => Ok(failed.into_danger()),
    }
}

/// Returns true if a read-only client can inspect a lock.
///
/// # Errors
/// It cannot even connect.
async fn can_read(url: &Url) -> Result<bool, Error> {
    let client = Client::builder().read_only(true).connect_to(url).await?;
    let inspected = client.inspect(unique_name()).await;
    client.shutdown().await;
    Ok(inspected.is_ok())
}

/// Returns the engine's findings, and the id of the latency check if they do not include one.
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
async fn engine_checks(
    url: &Url,
    runtime: &Runtime,
    read_only: bool,
) -> Result<(Vec<Finding>, Option<&'static str>), Error> {
    Ok(match url.scheme() {
        // All their checks write, or need write permission.
        Scheme::Objects | Scheme::Kubernetes if read_only => (Vec::new(), None),
        #[cfg(feature = "sqlite")]
        Scheme::Sqlite => (
            crate::engines::sqlite::diagnose::diagnose(url, runtime).await?,
            None,
        ),
        #[cfg(feature = "redis")]
        Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster => (
            crate::engines::redis::diagnose::diagnose(url, runtime, read_only).await?,
            None,
        ),
        #[cfg(feature = "redis")]
        Scheme::Redlock => (
            crate::engines::redis::redlock::diagnose::diagnose(url, runtime, read_only).await?,
            None,
        ),
        #[cfg(feature = "postgres")]
        Scheme::Postgres => (
            crate::engines::postgres::diagnose::diagnose(url, runtime, read_only).await?,
            Some("postgres.latency"),
        ),
        #[cfg(feature = "mysql")]
        Scheme::MySql => (
            crate::engines::mysql::diagnose::diagnose(url, runtime).await?,
            Some("mysql.latency"),
        ),
        Scheme::Etcd => (Vec::new(), Some("etcd.latency")),
        Scheme::ZooKeeper => (Vec::new(), Some("zookeeper.latency")),
        #[cfg(feature = "objects")]
        Scheme::Objects => (
            crate::engines::objects::diagnose::diagnose(url, runtime).await?,
            Some("objects.latency"),
        ),
        #[cfg(feature = "kubernetes")]
        Scheme::Kubernetes => (
            crate::engines::kubernetes::diagnose::diagnose(url, runtime).await?,
            Some("kubernetes.latency"),
        ),
        // A store in memory has no checks. A missing engine is an error, as for a client.
        _ => (
            Client::builder()
                .connect_to(url)
                .await
                .map(|_| Vec::new())?,
            None,
        ),
    })
}

/// Returns true if a test lock would cause the harm that this finding warns of, create a table on an
/// unsupported server, or modify a lock file that is damaged or belongs to another user.
fn forbids_locks(finding: &Finding) -> bool {
    match finding.id {
        "mysql.empty" => true,
        "mysql.version" | "postgres.version" => finding.severity == Severity::Danger,
        "postgres.publication" => finding.severity == Severity::Warning,
        // A script that is denied halfway may leave keys without an expiry.
        "redis.rights.locks" | "redis.rights.looking" | "redis.rights.keys" => {
            finding.cause == Some(FindingCause::Denied)
        }
        "sqlite.file" => !matches!(finding.severity, Severity::Ok | Severity::Note),
        // An empty database may belong to an application that has not run its first migration yet,
        // so the test must not create tables in it.
        "sqlite.schema" if finding.cause == Some(FindingCause::NoTables) => true,
        "sqlite.owner" => finding.severity != Severity::Ok,
        id => id.starts_with("sqlite.") && finding.severity == Severity::Danger,
    }
}

/// Measures how long it takes to acquire and release a test lock.
async fn check_latency(url: &Url, id: &'static str) -> Result<Finding, Error> {
    let client = connect(url).await?;
    let name = unique_name();
    let lock = client.mutex(&name)?;

    let mut times = Vec::new();
    // A store that allows one write per second would take most of a minute for all rounds.
    while times.len() < 20 && times.iter().sum::<Duration>() < Duration::from_secs(5) {
        let start = runtime::boottime();
        if let Some(guard) = lock.try_acquire().await? {
            guard.release().await?;
        }
        times.push(runtime::boottime().since(start));
    }

    // The clean-up also tests the DELETE privilege, without which a database table would keep every
    // lock name forever.
    let is_database = id.starts_with("postgres.") || id.starts_with("mysql.");
    if let Err(error) = clean_up(client, &name).await
        && is_database
        && error.kind() == ErrorKind::Permission
    {
        return Ok(Finding::warning(
            "table.cleanup",
            "free locks cannot be deleted",
            error.to_string(),
        )
        .means("Locks work, but the table keeps a row for every name that was ever locked.")
        .remedy("Grant DELETE on the table of the locks."));
    }

    times.sort();
    let median = times[times.len() / 2];
    let max = times[times.len() - 1];
    let detail = format!("a lock and its release took {median:.1?}, and {max:.1?} at most");
    Ok(if max < Duration::from_millis(500) {
        Finding::ok(id, "the server responds in time", detail)
    } else {
        Finding::warning(id, "the server is slow", detail)
            .means("A lease may expire before its renewal is confirmed; choose a longer TTL.")
    })
}

async fn connect(url: &Url) -> Result<Client, Error> {
    Client::builder()
        .label("doctor".to_owned())
        .connect_to(url)
        .await
}

/// Deletes the record of a client's test lock, and disconnects.
///
/// # Errors
/// The record could not be deleted. Locks on object storage work without that permission.
async fn clean_up(client: Client, name: &str) -> Result<(), Error> {
    let discarded = client.discard(name).await;
    client.shutdown().await;
    discarded
}

/// Returns a new name for a test lock.
fn unique_name() -> String {
    format!("leasehold-doctor:{:016x}", Runtime::unique_id())
}
