//! The server settings that a client cannot override, and must adapt to.

use super::literals::fill;
use super::products::{self, COUNTER_REMEDY, COUNTER_RISK};
use super::{WRITABLE, errors};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error as MyError};
use std::net::SocketAddr;

pub(super) const AUTOINC_RISK: &str =
    "a write that waits for one lock's row can block the renewals of all other locks";

pub(super) const AUTOINC_REMEDY: &str =
    "set innodb_autoinc_lock_mode to 1 or 2, and restart the server";

/// What a new connection has learned about its server.
pub(super) struct ServerSettings {
    pub(super) address: SocketAddr,
    /// The server's `VERSION()`.
    pub(super) version: String,
    pub(super) is_writable: bool,
    /// The account, as `NAME@HOST`.
    pub(super) user: String,
    /// The size of the largest request in bytes. A larger one closes the connection.
    pub(super) max_packet: usize,
    /// True with `innodb_autoinc_lock_mode = 0`. Each write then has the table's AUTO-INC lock
    /// until it ends, even while it waits for a row.
    pub(super) writes_lock_table: bool,
    /// True for a node of a Galera cluster, of MariaDB or of Percona's server.
    pub(super) is_galera: bool,
    /// True if a write can return its row. Not on Galera, whose rows are read after the commit,
    /// since only that decides a conflict between nodes.
    pub(super) returns_writes: bool,
    /// True if the server has `NOWAIT` and `SKIP LOCKED`, which batches need.
    pub(super) skips_locked_rows: bool,
    /// True on TiDB if the lock table lacks `AUTO_ID_CACHE=1`.
    pub(super) has_counter_per_server: bool,
    /// True if a later write certainly draws a higher version, whichever client makes it.
    pub(super) has_one_counter: bool,
    /// The server's `server_id`, if this connection takes part in recoveries.
    pub(super) server_id: Option<u64>,
}

impl ServerSettings {
    pub(super) async fn read(
        conn: &mut Conn,
        address: SocketAddr,
    ) -> Result<ServerSettings, MyError> {
        let sql = format!(
            "SELECT {WRITABLE}, CURRENT_USER(), @@max_allowed_packet, @@innodb_autoinc_lock_mode = 0, VERSION(), @@auto_increment_increment = 1"
        );
        let row = conn.query_first(sql).await?;
        let (is_writable, user, server_limit, writes_lock_table, version, has_step_of_one) =
            row.unwrap_or((true, String::new(), usize::MAX, false, String::new(), false));
        let is_mariadb = version.contains("MariaDB");

        // The URL can give the driver a limit of its own.
        let driver_limit = conn.opts().max_allowed_packet().unwrap_or(usize::MAX);
        let max_packet = driver_limit.min(server_limit);
        let is_galera = is_galera(conn).await?;
        // The writers of a cluster usually each draw every n-th number.
        let has_one_counter = has_step_of_one
            && !is_galera
            && !products::is_distributed(&version)
            && (is_mariadb || !has_several_primaries(conn).await?);
        let has_counter_per_server = products::has_counter_per_server(conn, &version).await?;
        Ok(ServerSettings {
            address,
            version,
            is_writable,
            user,
            max_packet,
            writes_lock_table,
            is_galera,
            returns_writes: is_mariadb && !is_galera,
            skips_locked_rows: skips_locked_rows(conn).await?,
            has_counter_per_server,
            has_one_counter,
            server_id: None,
        })
    }

    /// True if a poll can write without waiting for a row, and without blocking other locks.
    pub(super) fn allows_takes(&self) -> bool {
        self.skips_locked_rows
            && !self.writes_lock_table
            && !self.is_galera
            && !products::is_distributed(&self.version)
    }

    /// Returns the condition of each write. A proxy may keep a connection open when it changes its
    /// server, and a new server must first have its recovery.
    pub(super) fn may_write(&self) -> String {
        match self.server_id {
            Some(id) => format!("{WRITABLE} AND @@global.server_id = {id}"),
            None => WRITABLE.to_owned(),
        }
    }

    /// The warnings for a client that takes locks on this server.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if products::is_vitess(&self.version) {
            warnings.push(products::VITESS_WARNING.to_owned());
        }
        if self.writes_lock_table {
            warnings.push(format!(
                "with innodb_autoinc_lock_mode = 0, {AUTOINC_RISK}: {AUTOINC_REMEDY}"
            ));
        }
        if self.has_counter_per_server {
            warnings.push(format!(
                "the lock table lacks AUTO_ID_CACHE=1, and {COUNTER_RISK}: {COUNTER_REMEDY}"
            ));
        }
        warnings
    }
}

/// True for Group Replication in multi-primary mode.
async fn has_several_primaries(conn: &mut Conn) -> Result<bool, MyError> {
    let sql = "SHOW VARIABLES LIKE 'group_replication_single_primary_mode'";
    let row: Option<(String, String)> = conn.query_first(sql).await?;
    Ok(row.is_some_and(|(_, value)| value == "OFF"))
}

/// Other servers lack this variable, so `SELECT` would fail there.
async fn is_galera(conn: &mut Conn) -> Result<bool, MyError> {
    let row: Option<(String, String)> = conn.query_first("SHOW VARIABLES LIKE 'wsrep_on'").await?;
    Ok(row.is_some_and(|(_, value)| value == "ON"))
}

async fn skips_locked_rows(conn: &mut Conn) -> Result<bool, MyError> {
    let probe = fill(include_str!("sql/skip_locked.sql"), &[]);
    match conn.query_drop(probe).await {
        Err(error) if errors::lacks_syntax(&error) => Ok(false),
        // The server has parsed the statement, although it may not allow it, as to a reader.
        Ok(()) | Err(MyError::Server(_)) => Ok(true),
        Err(error) => Err(error),
    }
}
