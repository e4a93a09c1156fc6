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
        if let Some(write) = first_write(&self.claims, &identity, &stored) {
            let written = statements::write_unprepared(session, &write).await;
            stored = parse_row(&query_row(session, &session.sql.server_row).await?)?;

            match written {
                // The write may have failed because another client was first.
                _ if stored.version != write.version => {}
                // The first request reports that.
                Err(error) if error.kind() == ErrorKind::Permission => {
                    recovery.on_hidden_identity();
                    return Ok(Some(row));
                }
                written => written?,
            }
        }

        self.claims.on_connect(&identity, &stored)?;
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

    async fn identify_primary(self: &Arc<Self>) -> Option<String> {
        let (session, io) = self.find_primary().await.ok()?;
        drive(session.disclosed_text(sql::IDENTITY), io).await?
    }

    async fn raise_counter_above(&self, session: &Session, token: u64) -> Result<(), Error> {
        let token = token.cast_signed();
        let raised = (session.query(&session.sql.raise_above, &[(&token, Type::INT8)])).await;
        raised
            .map(drop)
            .map_err(|error| errors::statement_error(error, &session.sql))
    }
}

fn identity_of(row: &Row) -> Result<Option<String>, Error> {
    row.try_get(0).map_err(column_error)
}
