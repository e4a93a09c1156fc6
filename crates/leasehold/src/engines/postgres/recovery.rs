//! Compares a connection's server with the [server row](crate::engines::record::store::server_row).

use super::opener::PgOpener;
use super::session::Session;
use super::statements::{self, column_error, parse_row, query_row};
use super::{errors, products, sql};
use crate::engines::record::store::Stored;
use crate::engines::record::support::link::drive;
use crate::engines::record::support::monitor::{RecoverableDatabase, first_write};
use crate::error::{Error, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

impl PgOpener {
    /// Opens a recovery if a new connection has reached a new server, or joins one. Returns a row
    /// that ends with the columns of `is_direct.sql`, unless it has not read them.
    pub(super) async fn join_recovery(&self, session: &mut Session) -> Result<Option<Row>, Error> {
        let recovery = &self.claims.recovery;
        if !recovery.is_enabled || products::unsupported_product(&session.version).is_some() {
            return Ok(None);
        }

        // Some hosted servers do not disclose their timeline.
        let row = match query_row(session, &session.sql.server_row_and_is_direct).await {
            Err(error) if error.kind() != ErrorKind::Unavailable => {
                recovery.on_hidden_identity();
                return Ok(None);
            }
            row => row?,
        };
        let identity = identity_of(&row)?;
        let identity =
            identity.ok_or_else(|| Error::unavailable("the server accepts no writes"))?;

        let mut stored = parse_row(&row)?;
        if let Some(write) = first_write(&self.claims, row_identity(&identity), &stored) {
            let written = statements::write_unprepared(session, &write).await;
            stored = parse_row(&query_row(session, &session.sql.server_row).await?)?;

            match written {
                // The write may have failed because another client was first.
                _ if stored.version != write.version => {}
                // The user may not write, or a constraint or a trigger does not allow this row.
                Err(error)
                    if error.kind() == ErrorKind::Permission
                        || write.version == 0 && error.kind() != ErrorKind::Unavailable =>
                {
                    recovery.on_hidden_identity();
                    return Ok(Some(row));
                }
                written => written?,
            }
        }

        self.claims.on_connect(row_identity(&identity), &stored)?;
        session.sql.require_identity(&identity);
        session.identity = Some(identity);
        Ok(Some(row))
    }
}

impl RecoverableDatabase for PgOpener {
    async fn read_server_row(&self, session: &Session) -> Result<Option<Stored>, Error> {
        let row = query_row(session, &session.sql.server_row).await?;
        let is_same_server = identity_of(&row)? == session.identity;
        is_same_server.then(|| parse_row(&row)).transpose()
    }

    async fn has_new_primary(self: &Arc<Self>, old: &Session) -> bool {
        let Ok((session, io)) = self.find_primary().await else {
            return false;
        };
        let identity = drive(session.disclosed_text(sql::IDENTITY), io)
            .await
            .flatten();
        identity.is_some() && identity != old.identity
    }

    async fn differs_from(&self, session: &Session, identity: &str) -> Result<bool, Error> {
        match query_row(session, sql::IDENTITY).await {
            Ok(row) => Ok(identity_of(&row)?.is_some_and(|own| row_identity(&own) != identity)),
            Err(error) if error.kind() == ErrorKind::Unavailable => Err(error),
            // This user may not see the timeline.
            Err(_) => Ok(false),
        }
    }

    fn is_pooled(&self) -> bool {
        !self.is_direct.load(Ordering::Acquire)
    }

    async fn raise_counter_above(&self, session: &Session, token: u64) -> Result<(), Error> {
        let token = token.cast_signed();
        let raised = (session.query(&session.sql.raise_above, &[(&token, Type::INT8)])).await;
        raised
            .map(drop)
            .map_err(|error| errors::statement_error(error, &session.sql))
    }
}

/// The server row omits the start time of a server that flushes, whose restart needs no pause.
fn row_identity(identity: &str) -> &str {
    match identity.split_once(' ') {
        Some((timeline, rest)) if rest.ends_with(" flushes") => timeline,
        _ => identity,
    }
}

fn identity_of(row: &Row) -> Result<Option<String>, Error> {
    row.try_get(0).map_err(column_error)
}
