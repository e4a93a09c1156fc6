//! The checks of `leasehold doctor` for MySQL and MariaDB.

use super::config::Target;
use super::opener::MysqlOpener;
use super::products::{self, COUNTER_REMEDY, COUNTER_RISK};
use super::settings::{AUTOINC_REMEDY, AUTOINC_RISK, ServerSettings};
use super::{NAME, database, errors, recovery};
use crate::engine::EventSender;
use crate::engines::record::claims::Claims;
use crate::engines::record::support::recovery_finding::check_recovery;
use crate::error::Error;
use crate::finding::Finding;
use crate::net::dial;
use crate::runtime::Runtime;
use crate::url::Url;
use futures_util::future::join_all;
use mysql_async::prelude::Queryable;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::time::Duration;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// How many connections look for a balancer that spreads them over the nodes of a Galera cluster.
const BALANCER_PROBES: usize = 4;

const VARIABLES: &str = "'innodb_flush_log_at_trx_commit', 'sync_binlog', 'log_bin', \
    'innodb_autoinc_lock_mode', 'wsrep_on', 'wsrep_cluster_name', 'group_replication_group_name', \
    'group_replication_single_primary_mode'";

const FLUSH_COST: &str = "the commits of every application on this server wait for the disk";

/// Checks the server at `url`, and creates nothing. Fails if it is unreachable or rejects the user.
pub(crate) async fn diagnose(url: &Url, runtime: &Runtime) -> Result<Vec<Finding>, Error> {
    let target = Target::parse(url).map_err(|error| error.with_engine(NAME))?;
    let timed_out = dial::no_connection(&target.endpoint, ErrorKind::TimedOut);
    let name = target.database().to_owned();
    let claims = Claims::new(EventSender::new(|_| {}).with_read_only(true), runtime);
    let opener = MysqlOpener::new(target, runtime, claims);
    let settings = dial::with_stall_timeout(runtime, QUERY_TIMEOUT, read_settings(&opener)).await;
    let (server, settings, tables) = settings
        .unwrap_or(Err(timed_out))
        .map_err(|error| error.with_engine(NAME))?;

    let value = |name: &str| settings.get(name).map_or("", String::as_str);
    let mut findings = vec![check_version(&server)];
    if products::is_vitess(&server.version) {
        return Ok(findings);
    }
    if server.has_counter_per_server {
        let observed = "the lock table lacks AUTO_ID_CACHE=1";
        findings.push(
            Finding::warning(
                "mysql.counter",
                "the servers do not share their counter",
                observed,
            )
            .means(format!(
                "Locks work only while all clients use one server: {COUNTER_RISK}."
            ))
            .remedy(format!("# {COUNTER_REMEDY}")),
        );
    }

    let flush = value("innodb_flush_log_at_trx_commit");
    findings.push(if flush == "1" {
        Finding::ok("mysql.flush", "locks survive a crash of the server", "innodb_flush_log_at_trx_commit = 1")
    } else {
        Finding::danger("mysql.flush", "a crash of the server may lose locks", format!("innodb_flush_log_at_trx_commit = {flush}"))
            .means("After a crash two processes can hold the same lock, unless its holder restores it in time (see mysql.recovery). No holder restores a reservation or a cooldown.")
            .costs(FLUSH_COST)
            .remedy("mysql -e 'SET GLOBAL innodb_flush_log_at_trx_commit = 1'")
    });

    if value("log_bin") == "ON" && value("sync_binlog") != "1" {
        let observed = format!("sync_binlog = {}", value("sync_binlog"));
        findings.push(
            Finding::warning(
                "mysql.binlog",
                "a replica may lack the last locks after a crash",
                observed,
            )
            .costs(FLUSH_COST)
            .remedy("mysql -e 'SET GLOBAL sync_binlog = 1'"),
        );
    }

    let obstacle = if !server.has_one_counter {
        Some(
            "the server may be one of several writers, as with Galera or an auto_increment_increment above 1",
        )
    } else {
        value("identity")
            .is_empty()
            .then_some("the server does not report its ID")
    };
    findings.push(check_recovery(
        "mysql.recovery",
        opener.target.wants_recovery,
        obstacle,
    ));

    if value("wsrep_on") == "ON" {
        let nodes = dial::with_stall_timeout(runtime, QUERY_TIMEOUT, count_nodes(&opener)).await;
        findings.push(check_galera(
            value("wsrep_cluster_name"),
            nodes.unwrap_or(0),
        ));
    }
    let group = value("group_replication_group_name");
    if !group.is_empty() {
        let is_single_primary = value("group_replication_single_primary_mode") == "ON";
        findings.push(check_group_replication(group, is_single_primary));
    }

    findings.push(check_autoinc(value("innodb_autoinc_lock_mode")));
    findings.push(check_dedicated(&name, &tables));
    Ok(findings)
}

fn check_version(server: &ServerSettings) -> Finding {
    let id = "mysql.version";
    let version = &server.version;

    if products::is_vitess(version) {
        return Finding::danger(id, "Vitess is not supported", version)
            .means("It rejects the assignments to user variables that every write has.")
            .remedy("# keep locks in another store");
    }
    if !server.skips_locked_rows {
        let observed = format!("{version} cannot skip locked rows");
        return Finding::warning(id, "each write needs a commit of its own", observed)
            .means("A client can renew fewer locks, and a transaction that blocks the row of one lock can cost it the others.")
            .remedy("# upgrade to MySQL 8 or MariaDB 10.6");
    }
    Finding::ok(id, "the server supports locks", version)
}

fn check_galera(cluster: &str, nodes_reached: usize) -> Finding {
    if nodes_reached > 1 {
        let observed =
            format!("this URL leads to {nodes_reached} nodes of the Galera cluster {cluster}");
        return several_writers(observed).remedy("send the connections of all clients to one node");
    }

    let observed = format!("a node of the Galera cluster {cluster}");
    Finding::note("mysql.cluster", "all clients must use the same node", observed).means(
        "With several writers, tokens do not increase across locks. This check cannot see which nodes other clients use.",
    )
}

fn check_group_replication(group: &str, is_single_primary: bool) -> Finding {
    if is_single_primary {
        let observed = format!("Group Replication {group} in single-primary mode");
        return Finding::ok("mysql.cluster", "the cluster has one writer", observed);
    }

    several_writers(format!("Group Replication {group} in multi-primary mode"))
        .costs("all other members become read-only for every application")
        .remedy("# once all applications follow the primary: mysql -e 'SELECT group_replication_switch_to_single_primary_mode()'")
}

fn several_writers(observed: String) -> Finding {
    Finding::warning("mysql.cluster", "the cluster has several writers", observed).means(
        "Tokens do not increase across locks, and the writes of a contended lock conflict and are retried.",
    )
}

/// Counts the Galera nodes that several connections reach. Leaves out a connection that fails.
async fn count_nodes(opener: &MysqlOpener) -> usize {
    let read_node_id = async |_| {
        let (mut conn, _) = opener.connect().await.ok()?;
        let status = conn.query_first("SHOW STATUS LIKE 'wsrep_gcomm_uuid'");
        let (_, id): (String, String) = status.await.ok()??;
        Some(id)
    };

    let ids = join_all((0..BALANCER_PROBES).map(read_node_id)).await;
    ids.into_iter().flatten().collect::<BTreeSet<_>>().len()
}

fn check_autoinc(mode: &str) -> Finding {
    let observed = format!("innodb_autoinc_lock_mode = {mode}");
    if mode != "0" {
        return Finding::ok(
            "mysql.autoinc",
            "a blocked row delays no other lock",
            observed,
        );
    }

    Finding::warning(
        "mysql.autoinc",
        "each write locks the whole table",
        observed,
    )
    .means(format!(
        "Holders may lose their locks, because {AUTOINC_RISK}."
    ))
    .costs("the restart interrupts every application, and mode 2 is unsafe with binlog_format = STATEMENT")
    .remedy(AUTOINC_REMEDY)
}

fn check_dedicated(name: &str, tables: &[String]) -> Finding {
    let others = tables
        .iter()
        .filter(|table| !table.starts_with("leasehold_"))
        .count();
    if others > 0 {
        let observed = format!("other tables in {name}: {others}");
        return Finding::warning("mysql.database", "locks share their database with other tables", observed)
            .means("A mysqldump of it without --single-transaction blocks all renewals, and holders lose their locks. If the database is reset, two processes can hold the same lock.")
            .remedy(database::REMEDY);
    }

    if tables.is_empty() && !database::is_dedicated(name) {
        let observed = format!("{name} is empty");
        return Finding::warning(
            "mysql.empty",
            "the first lock would create a table in an empty database",
            observed,
        )
        .means(format!(
            "If it is an application's: {}.",
            database::MIGRATION_RISK
        ))
        .remedy(database::REMEDY);
    }

    Finding::ok("mysql.database", "locks have a database of their own", name)
}

/// Reads the settings that affect locks, and the names of the tables.
async fn read_settings(
    opener: &MysqlOpener,
) -> Result<(ServerSettings, BTreeMap<String, String>, Vec<String>), Error> {
    let (mut conn, settings) = opener.connect().await?;
    let setup_sql = opener.setup_sql(&settings);
    let to_error = |error| errors::statement_error(error, &setup_sql);

    let mut rows: Vec<(String, String)> = conn
        .query(format!(
            "SHOW VARIABLES WHERE variable_name IN ({VARIABLES})"
        ))
        .await
        .map_err(to_error)?;
    let identity = recovery::read_identity(&mut conn).await;
    rows.extend(identity.map(|identity| ("identity".to_owned(), identity)));

    Ok((
        settings,
        rows.into_iter().collect(),
        database::list_tables(&mut conn).await.map_err(to_error)?,
    ))
}
