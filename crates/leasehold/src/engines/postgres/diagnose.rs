//! The checks of `leasehold doctor` for PostgreSQL.

use super::config::Target;
use super::statements::foreign;
use super::{Door, Postgres, closed, errors, sql};
use crate::engine::EventSender;
use crate::engines::record::link::{Opener, driven};
use crate::engines::record::store::{Claims, RecordStore};
use crate::error::Error;
use crate::finding::Finding;
use crate::finding::text::quoted;
use crate::net::dial;
use crate::world::World;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(5);

/// Checks the server at `url`. Fails if it is unreachable or rejects the user.
pub(crate) async fn diagnose(
    url: &str,
    world: &World,
    read_only: bool,
) -> Result<Vec<Finding>, Error> {
    let target = Target::read(url).map_err(|error| error.on(Postgres::NAME))?;
    let late = dial::no_connection(&target.places(), ErrorKind::TimedOut);
    let settings =
        dial::with_stall_timeout(world, PATIENCE, settings(target, world, read_only)).await;
    let settings = settings.unwrap_or(Err(late)).map_err(|error| error.on(Postgres::NAME))?;
    let value = |name: &str| settings.get(name).map_or("", String::as_str);
    let mut findings =
        vec![Finding::ok("postgres.version", "the server supports locks", value("server_version"))];
    findings.push(if value("fsync") == "off" {
        Finding::danger("postgres.fsync", "a crash of the server may lose locks", "fsync = off")
            .means("After a power failure two processes can hold the same lock, until the first one renews its lease.")
            .remedy("psql -c 'ALTER SYSTEM SET fsync = on' -c 'SELECT pg_reload_conf()'")
    } else {
        Finding::ok("postgres.fsync", "locks survive a crash of the server", "fsync = on")
    });
    // Without a pooler, the client enables this setting itself.
    findings.push(if value("synchronous_commit") == "off" {
        let sql = format!("ALTER ROLE {} SET synchronous_commit = on", value("user"));
        let remedy = format!("psql -c {}", quoted(&sql));
        Finding::danger("postgres.commit", "a crash of the server may lose locks", "synchronous_commit = off behind a pooler")
            .means("After a crash two processes can hold the same lock, until the first one renews its lease. A pooler drops the setting of this client, and keeps old connections as they are until it restarts.")
            .remedy(remedy)
    } else {
        let seen = format!("synchronous_commit = {}", value("synchronous_commit"));
        Finding::ok("postgres.commit", "a lock is written before it is granted", seen)
    });
    findings.push(match (value("standbys"), value("synchronous_standby_names")) {
        ("0" | "", "") => Finding::ok("postgres.standby", "no standby", "a failover cannot lose locks"),
        (count, "") => {
            Finding::warning("postgres.standby", "a failover may lose the last locks", format!("{count} asynchronous standbys"))
                .means("After a failover two processes can hold the same lock, until the first one renews its lease.")
                .remedy("psql -c \"ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'\" -c 'SELECT pg_reload_conf()'")
        }
        (_, names) => Finding::ok("postgres.standby", "locks reach a standby before they are granted", names),
    });
    findings.push(if value("notifications") == "true" {
        Finding::ok("postgres.push", "waiters are notified", "no pooler in between")
    } else {
        Finding::note(
            "postgres.push",
            "waiters are not notified",
            "a pooler drops the settings of this client",
        )
        .means("It may lose notifications too. Waiters poll instead, up to 100 times per second.")
        .remedy("connect to the server itself")
    });
    findings.push(schemas(value("schemas"), value("schema")));
    if value("timeline").is_empty() {
        findings.push(
            Finding::note("postgres.timeline", "a failover cannot be detected", "the server does not report its timeline")
            .means("If this database is the fallback for Redis, stop all clients for a minute after each of its failovers."),
        );
    }
    Ok(findings)
}

/// Other programs also use the option `schema`, so one URL may give two clients different locks.
fn schemas(all: &str, own: &str) -> Finding {
    let (id, seen) = ("postgres.schema", format!("this URL uses the schema {own}"));
    if !all.contains(',') {
        return Finding::ok(id, "all clients of this database share their locks", seen);
    }
    Finding::warning(id, "this database has several sets of locks", format!("{seen}; lock tables are in {all}"))
        .means("Clients whose URLs name different schemas do not exclude each other. An option ?schema= that was meant for another program counts too.")
        .remedy(format!("add ?lock_schema={own} to the URL of every client"))
}

/// Reads the settings that affect locks.
async fn settings(
    target: Target,
    world: &World,
    read_only: bool,
) -> Result<BTreeMap<String, String>, Error> {
    let claims = Claims::new(EventSender::new(|_| {}).with_read_only(read_only));
    let (notifies, schemas, world) = (Arc::default(), OnceLock::new(), world.clone());
    let (target, has_created) = (Arc::new(target), Default::default());
    let door =
        Door { target, claims, client: 0, listens: true, notifies, schemas, has_created, world };
    let door = Arc::new(door);
    let (session, mut work) = door.open().await?;
    // A named statement would stay on a pooler's connection, and interfere with other clients.
    let rows = driven(session.client.query_typed(sql::SETTINGS, &[]), &mut work).await;
    let rows =
        rows.ok_or_else(closed)?.map_err(|error| errors::of_statement(error, &door.target.sql))?;
    let mut settings = rows
        .iter()
        .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
        .collect::<Result<BTreeMap<_, _>, _>>()
        .map_err(foreign)?;
    let timeline = match driven(session.client.query_typed_one(sql::READ_TIMELINE, &[]), work).await
    {
        Some(Ok(row)) => row.try_get(0).map_err(foreign)?,
        _ => String::new(),
    };
    settings.insert("timeline".to_owned(), timeline);
    settings.insert("schema".to_owned(), door.target.sql.schema_name.clone());
    settings.insert("schemas".to_owned(), door.schemas.get().cloned().unwrap_or_default());
    settings.insert("notifications".to_owned(), door.notifies.load(Ordering::Acquire).to_string());
    Ok(settings)
}
