//! The checks of `leasehold doctor` for MySQL and MariaDB.

use super::config::Target;
use super::{Door, Mysql, database, errors};
use crate::engines::record::store::RecordStore;
use crate::error::Error;
use crate::finding::Finding;
use crate::net::dial;
use crate::world::World;
use mysql_async::prelude::Queryable;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(5);

/// Checks the server at `url`, and creates nothing. Fails if it is unreachable or rejects the user.
pub(crate) async fn diagnose(url: &str, world: &World) -> Result<Vec<Finding>, Error> {
    let target = Target::read(url).map_err(|error| error.on(Mysql::NAME))?;
    let late = dial::no_connection(&target.place, ErrorKind::TimedOut);
    let name = target.database().to_owned();
    let settings = dial::with_stall_timeout(world, PATIENCE, settings(target, world)).await;
    let (settings, tables) =
        settings.unwrap_or(Err(late)).map_err(|error| error.on(Mysql::NAME))?;
    let value = |name: &str| settings.get(name).map_or("", String::as_str);
    let mut findings =
        vec![Finding::ok("mysql.version", "the server supports locks", value("version"))];
    let flush = value("innodb_flush_log_at_trx_commit");
    findings.push(if flush == "1" {
        Finding::ok("mysql.flush", "locks survive a crash of the server", "innodb_flush_log_at_trx_commit = 1")
    } else {
        Finding::danger("mysql.flush", "a crash of the server may lose locks", format!("innodb_flush_log_at_trx_commit = {flush}"))
            .means("After a crash two processes can hold the same lock, until the first one renews its lease.")
            .remedy("mysql -e 'SET GLOBAL innodb_flush_log_at_trx_commit = 1'")
    });
    if value("log_bin") == "ON" && value("sync_binlog") != "1" {
        let seen = format!("sync_binlog = {}", value("sync_binlog"));
        findings.push(
            Finding::warning(
                "mysql.binlog",
                "a replica may lack the last locks after a crash",
                seen,
            )
            .remedy("mysql -e 'SET GLOBAL sync_binlog = 1'"),
        );
    }
    findings.push(sharing(&name, &tables));
    Ok(findings)
}

fn sharing(name: &str, tables: &[String]) -> Finding {
    let others = tables.iter().filter(|table| !table.starts_with("leasehold_")).count();
    if others > 0 {
        let seen = format!("other tables in {name}: {others}");
        return Finding::warning("mysql.database", "locks share their database with other tables", seen)
            .means("A mysqldump of it without --single-transaction blocks all renewals, and holders lose their locks. If the database is reset, two processes can hold the same lock.")
            .remedy(database::REMEDY);
    }
    if tables.is_empty() && !database::is_dedicated(name) {
        let seen = format!("{name} is empty");
        return Finding::warning(
            "mysql.empty",
            "the first lock would create a table in an empty database",
            seen,
        )
        .means(format!("If it is an application's: {}.", database::HARM))
        .remedy(database::REMEDY);
    }
    Finding::ok("mysql.database", "locks have a database of their own", name)
}

/// Reads the settings that affect locks, and the names of the tables.
async fn settings(
    target: Target,
    world: &World,
) -> Result<(BTreeMap<String, String>, Vec<String>), Error> {
    let door = Door::new(target, world, true);
    let (mut conn, set_up) = door.connect().await?;
    let failed = |error| errors::of_statement(error, &set_up);
    let names = "'version', 'innodb_flush_log_at_trx_commit', 'sync_binlog', 'log_bin'";
    let rows: Vec<(String, String)> = conn
        .query(format!("SHOW VARIABLES WHERE variable_name IN ({names})"))
        .await
        .map_err(failed)?;
    Ok((rows.into_iter().collect(), database::tables(&mut conn).await.map_err(failed)?))
}
