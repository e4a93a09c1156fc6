//! The checks of `leasehold doctor` for PostgreSQL.

mod replication;

use super::config::Target;
use super::location::common_schema;
use super::opener::{PgOpener, closed_error};
use super::products::{short_version, unsupported_product};
use super::session::Session;
use super::sql::Sql;
use super::statements::column_error;
use super::{NAME, errors, publications, sql};
use crate::engine::EventSender;
use crate::engines::record::claims::Claims;
use crate::engines::record::support::link::{IoTask, drive};
use crate::engines::record::support::recovery_finding::check_recovery;
use crate::error::Error;
use crate::finding::Finding;
use crate::finding::text::quoted;
use crate::net::dial;
use crate::runtime::Runtime;
use crate::url::Url;
use replication::{WalClient, check_publications, check_standbys};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio_postgres::types::Type;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the server at `url`. Fails if it is unreachable or rejects the user.
pub(crate) async fn diagnose(
    url: &Url,
    runtime: &Runtime,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    // A connection that may write creates the tables, which can stop a logical replication.
    let mut examined = examine(url, runtime, true).await?;
    if let Examined::Supported(server) = &examined {
        let would_publish = server.publications.is_some() && !server.has_table();
        if !read_only && !would_publish {
            examined = examine(url, runtime, false).await?;
        }
    }
    let server = match examined {
        Examined::Supported(server) => server,
        Examined::Unsupported(danger) => return Ok(vec![danger]),
    };

    let value = |name: &str| server.value(name);
    let mut findings = vec![Finding::ok(
        "postgres.version",
        "the server supports locks",
        value("server_version"),
    )];

    let synchronous_names = value("synchronous_standby_names");
    findings.push(check_fsync(value("fsync"), synchronous_names));

    findings.push(check_standbys(&server.wal_clients, synchronous_names));
    let is_hidden = value("identity").is_empty();
    let obstacle = is_hidden.then_some("the server does not report its timeline or its start time");
    findings.push(check_recovery(
        "postgres.recovery",
        server.wants_recovery,
        obstacle,
    ));
    if let Some(names) = &server.publications {
        findings.push(check_publications(names, server.has_table(), &server.sql));
    }

    findings.push(if value("notifications") == "true" {
        Finding::ok(
            "postgres.push",
            "waiters are notified",
            "no pooler in between",
        )
    } else {
        Finding::note(
            "postgres.push",
            "waiters are not notified",
            "a pooler drops the settings of this client",
        )
        .means("It may lose notifications too. Waiters poll instead, up to 100 times per second.")
        .remedy("connect to the server itself")
    });

    if !value("snapshot_owner").is_empty() {
        let observed = format!(
            "the lock table has {} dead rows, which {} may still read",
            value("dead_rows"),
            value("snapshot_owner")
        );
        findings.push(
            Finding::warning("postgres.snapshot", "an old snapshot slows busy locks", observed)
                .means("Each request for a lock steps through the old versions of its row. End that transaction, or move the locks to a database without long transactions.")
                .remedy(format!("psql -x -c {}", quoted(value("snapshot_details")))),
        );
    }

    findings.push(check_schemas(value("schemas"), value("schema")));
    if value("timeline").is_empty() {
        findings.push(
            Finding::note("postgres.timeline", "a failover cannot be detected", "the server does not report its timeline")
            .means("If this database is the fallback for Redis, stop all clients for a minute after each of its failovers."),
        );
    }

    Ok(findings)
}

fn check_fsync(fsync: &str, synchronous_names: &str) -> Finding {
    let id = "postgres.fsync";
    let survives = "locks survive a crash of the server";
    if fsync != "off" {
        return Finding::ok(id, survives, "fsync = on");
    }

    // Neon's server keeps no data of its own. Any other standby is no substitute for the disk,
    // since a crashed primary can restart without its last commits.
    if synchronous_names == "walproposer" {
        return Finding::ok(id, survives, "commits wait for Neon's storage");
    }

    Finding::danger(id, "a crash of the server may lose locks", "fsync = off")
        .means("After a power failure two processes can hold the same lock, unless its holder restores it in time (see postgres.recovery). No holder restores a reservation or a cooldown.")
        .costs("the commits of every application on this server wait for the disk")
        .remedy("psql -c 'ALTER SYSTEM SET fsync = on' -c 'SELECT pg_reload_conf()'")
}

/// Other programs also use the option `schema`, so one URL may give two clients different locks.
fn check_schemas(all: &str, current: &str) -> Finding {
    let id = "postgres.schema";
    let observed = format!("this URL uses the schema {current}");
    if !all.contains(',') {
        return Finding::ok(
            id,
            "all clients of this database share their locks",
            observed,
        );
    }

    Finding::warning(id, "this database has several sets of locks", format!("{observed}; lock tables are in {all}"))
        .means("Clients whose URLs name different schemas do not exclude each other. An option ?schema= that was meant for another program counts too.")
        .remedy(format!("add ?lock_schema={} to the URL of every client", common_schema(all)))
}

enum Examined {
    Supported(Box<Server>),
    /// The danger that says why locks do not work on this server.
    Unsupported(Finding),
}

/// What one connection has found out.
struct Server {
    settings: BTreeMap<String, String>,
    wal_clients: Vec<WalClient>,
    /// The publications that include the lock table, or would include it.
    publications: Option<String>,
    sql: Sql,
    wants_recovery: bool,
}

impl Server {
    fn value(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }

    fn has_table(&self) -> bool {
        let mut schemas = self.value("schemas").split(", ");
        schemas.any(|schema| schema == self.sql.schema_name)
    }
}

async fn examine(url: &Url, runtime: &Runtime, read_only: bool) -> Result<Examined, Error> {
    let target = Target::parse(url).map_err(|error| error.with_engine(NAME))?;
    let timed_out = dial::no_connection(&target.endpoints(), ErrorKind::TimedOut);
    let reading = connect_and_read(target, runtime, read_only);

    dial::with_stall_timeout(runtime, QUERY_TIMEOUT, reading)
        .await
        .unwrap_or(Err(timed_out))
        .map_err(|error| error.with_engine(NAME))
}

/// Connects as a client would, unless the server's version shows that it is not supported.
async fn connect_and_read(
    target: Target,
    runtime: &Runtime,
    read_only: bool,
) -> Result<Examined, Error> {
    let claims = Claims::new(EventSender::new(|_| {}).with_read_only(read_only), runtime);
    let is_direct = Arc::default();
    let schemas = OnceLock::new();
    let runtime = runtime.clone();
    let target = Arc::new(target);
    let created = Default::default();
    let opener = PgOpener {
        target,
        claims,
        client: 0,
        listens: true,
        is_direct,
        cancelled_commits: Arc::default(),
        schemas,
        created,
        publications: OnceLock::new(),
        version: OnceLock::new(),
        runtime,
    };
    let opener = Arc::new(opener);

    let (session, mut io) = opener.find_primary().await?;
    let version = short_version(&session.version).to_owned();
    let unsupported = |title: String, reason: String| {
        let danger = Finding::danger("postgres.version", title, &version).means(reason);
        Examined::Unsupported(danger.remedy("# keep locks in another store"))
    };

    if let Some(product) = unsupported_product(&session.version) {
        let title = format!("{} is not supported", product.name);
        return Ok(unsupported(
            title,
            format!("That is because {}.", product.reason),
        ));
    }

    let prepared = drive(opener.prepare(session), &mut io).await;
    match prepared.ok_or_else(closed_error)? {
        Ok(session) => {
            let server = read_settings(&opener, &session, io).await?;
            Ok(Examined::Supported(Box::new(server)))
        }
        Err(error) if errors::is_missing_feature(&error) => {
            let title = "the server rejects the statements of locks".to_owned();
            Ok(unsupported(title, format!("{error:?}").replace('\n', " ")))
        }
        Err(error) => Err(error),
    }
}

/// Reads the settings that affect locks. It adds what the connection has found out: the timeline,
/// the schemas with lock tables, and whether notifications work, which they do without a pooler.
async fn read_settings(
    opener: &PgOpener,
    session: &Session,
    mut io: IoTask,
) -> Result<Server, Error> {
    let rows = drive(session.query(sql::SETTINGS, &[]), &mut io).await;
    let rows = rows
        .ok_or_else(closed_error)?
        .map_err(|error| errors::statement_error(error, &session.sql))?;
    let mut settings = rows
        .iter()
        .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
        .collect::<Result<BTreeMap<_, _>, _>>()
        .map_err(column_error)?;

    let rows = drive(session.query(sql::STANDBYS, &[]), &mut io).await;
    let rows = rows
        .ok_or_else(closed_error)?
        .map_err(|error| errors::statement_error(error, &session.sql))?;
    let mut wal_clients = Vec::new();
    for row in rows {
        wal_clients.push(WalClient {
            name: row.try_get(0).map_err(column_error)?,
            role: row.try_get(1).map_err(column_error)?,
        });
    }

    let finding = publications::find(session);
    let publications = drive(finding, &mut io).await.ok_or_else(closed_error)?;

    // A server may restrict its statistics, so an error is ignored.
    let schema = [(&session.sql.schema_name as _, Type::TEXT)];
    let snapshots = drive(session.query(sql::OLD_SNAPSHOT, &schema), &mut io).await;
    for row in snapshots.ok_or_else(closed_error)?.unwrap_or_default() {
        for name in ["dead_rows", "snapshot_owner", "snapshot_details"] {
            settings.insert(name.to_owned(), row.try_get(name).map_err(column_error)?);
        }
    }

    let identity = drive(session.disclosed_text(sql::IDENTITY), &mut io).await;
    settings.insert(
        "identity".to_owned(),
        identity.flatten().unwrap_or_default(),
    );

    let timeline = drive(session.disclosed_text(sql::READ_TIMELINE), io).await;
    let timeline = timeline.flatten().unwrap_or_default();

    settings.insert("timeline".to_owned(), timeline);
    settings.insert("schema".to_owned(), session.sql.schema_name.clone());
    settings.insert(
        "schemas".to_owned(),
        opener.schemas.get().cloned().unwrap_or_default(),
    );
    settings.insert(
        "notifications".to_owned(),
        opener.is_direct.load(Ordering::Acquire).to_string(),
    );

    Ok(Server {
        settings,
        wal_clients,
        publications,
        sql: session.sql.clone(),
        wants_recovery: opener.target.wants_recovery,
    })
}
