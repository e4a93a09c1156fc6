//! Compares a connection's server with the [server row](crate::engines::record::store::server_row).

use super::literals::{fill, literal};
use super::opener::MysqlOpener;
use super::put::{self, Texts};
use super::quit::QuitOnDrop;
use super::session::Session;
use super::settings::ServerSettings;
use super::{CLEAR, FLOOR, NOW, TOKENS_PER_WRITE, WRITABLE};
use super::{column, errors, fill_floor_sql, floor_name, parse_row};
use crate::engines::record::store::Stored;
use crate::engines::record::store::server_row::ServerRow;
use crate::engines::record::support::monitor::{RecoverableDatabase, first_write};
use crate::error::{Error, ErrorKind};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error as MyError, Row};
use std::sync::Arc;

const IDENTITY: &str = include_str!("sql/identity.sql");

impl MysqlOpener {
    /// Opens a recovery if a new connection has reached a new server, or joins one.
    pub(super) async fn join_recovery(
        &self,
        conn: &mut Conn,
        settings: &mut ServerSettings,
    ) -> Result<(), Error> {
        let recovery = &self.claims.recovery;
        // The writers of a cluster have different IDs, and each has all commits.
        if !recovery.is_enabled || !settings.has_one_counter {
            recovery.on_hidden_identity();
            return Ok(());
        }

        let setup_sql = self.setup_sql(settings);
        let to_error = |error| errors::statement_error(error, &setup_sql);
        let read = server_row_sql(&fill(IDENTITY, &[]));
        let row = match conn.query_first(&read).await.map_err(to_error) {
            Err(error) if error.kind() != ErrorKind::Unavailable => {
                recovery.on_hidden_identity();
                return Ok(());
            }
            row => only_row(row?)?,
        };
        let identity: String = column(&row, 5)?;

        let mut stored = parse_row(&row)?;
        if let Some(write) = first_write(&self.claims, &identity, &stored) {
            let script = put::script(&[&write], Texts::Inline, settings);
            let written = execute_each(conn, script).await;
            stored = parse_row(&only_row(conn.query_first(&read).await.map_err(to_error)?)?)?;

            // The write may have failed because another client was first.
            if stored.version == write.version {
                written.map_err(to_error)?;
            }
        }

        settings.server_id = identity.split(' ').next().and_then(|id| id.parse().ok());
        self.claims.on_connect(&identity, &stored)
    }
}

impl RecoverableDatabase for MysqlOpener {
    async fn read_server_row(&self, session: &Session) -> Result<Option<Stored>, Error> {
        let read = server_row_sql(&session.settings.may_write());
        let row = only_row(query(session, vec![read]).await?)?;

        let is_same_server: bool = column(&row, 5)?;
        is_same_server.then(|| parse_row(&row)).transpose()
    }

    /// A ping does not count as a statement.
    async fn ping_instead(&self, session: &Session) -> bool {
        let has_quota = session.has_quota.get_or_try_init(|| has_quota(session));
        // The question fails if the quota is used up.
        let may_have_quota = !matches!(has_quota.await, Ok(false));
        if may_have_quota {
            session.ping().await;
        }
        may_have_quota
    }

    async fn has_new_primary(self: &Arc<Self>, _: &Session) -> bool {
        let identify = |mut conn: QuitOnDrop, _| async move {
            let identity = read_identity(&mut conn).await;
            identity.ok_or_else(|| Error::unavailable("the server is not the primary"))
        };
        let identity = self.try_addresses(identify).await;
        identity.is_ok_and(|identity| self.claims.recovery.is_other_server(&identity))
    }

    /// Compares only the ID, since each reading of the start time counts towards its next step.
    async fn differs_from(&self, session: &Session, identity: &str) -> Result<bool, Error> {
        let read = "SELECT CONCAT(@@global.server_id)".to_owned();
        let id: String = column(&only_row(query(session, vec![read]).await?)?, 0)?;
        Ok(identity.split(' ').next() != Some(&id))
    }

    async fn raise_counter_above(&self, session: &Session, token: u64) -> Result<(), Error> {
        // The counter never falls, so a lower version has no effect.
        let name = floor_name();
        let floor = FLOOR.replace("{now}", &(token + TOKENS_PER_WRITE).to_string());
        let script = vec![fill_floor_sql(&floor, &name), fill_floor_sql(CLEAR, &name)];
        query(session, script).await.map(drop)
    }
}

/// `None` if the server accepts no writes, or hides its identity.
pub(super) async fn read_identity(conn: &mut Conn) -> Option<String> {
    let values = [
        ("{identity}", &*fill(IDENTITY, &[])),
        ("{writable}", WRITABLE),
    ];
    let read = fill(include_str!("sql/primary_identity.sql"), &values);
    let row: Row = conn.query_first(read).await.ok()??;
    column(&row, 0).ok()
}

/// True if the user may send only so many statements per hour. Each user may see its own account.
async fn has_quota(session: &Session) -> Result<bool, Error> {
    const LIMIT: &[u8] = b"MAX_QUERIES_PER_HOUR";

    let show = "SHOW CREATE USER CURRENT_USER()".to_owned();
    let account = match query(session, vec![show]).await {
        Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
        account => account.ok().flatten(),
    };

    // The password's hash need not be UTF-8.
    let text = account.and_then(|account| column::<Vec<u8>>(&account, 0).ok());
    Ok(text.is_some_and(|text| text.windows(LIMIT.len()).any(|window| window == LIMIT)))
}

fn server_row_sql(server: &str) -> String {
    let name = literal(ServerRow::name().as_str());
    let values = [("{now}", NOW), ("{server}", server), ("{name}", &name)];
    fill(include_str!("sql/server_row.sql"), &values)
}

async fn execute_each(conn: &mut Conn, statements: [String; 2]) -> Result<(), MyError> {
    for statement in statements {
        conn.query_drop(statement).await?;
    }
    Ok(())
}

/// Returns the first row of a script's first statement.
async fn query(session: &Session, script: Vec<String>) -> Result<Option<Row>, Error> {
    let results = session.run_script(script).await;
    let mut results = results.map_err(|failure| failure.error)?;
    Ok(results.swap_remove(0).rows.into_iter().next())
}

fn only_row(row: Option<Row>) -> Result<Row, Error> {
    row.ok_or_else(|| Error::unexpected_reply("the server returned no row"))
}
