//! Executes the reads and writes of records, one at a time or in batches.

use super::opener::MysqlOpener;
use super::session::Session;
use super::{batch, edit, errors, lone_write, parse_row, select_sql};
use crate::engines::record::store::{Stored, Write};
use crate::engines::record::support::batch::{BatchDatabase, BatchError};
use crate::engines::record::support::batch_statement::{Statement, StatementKind};
use crate::engines::record::support::link::Link;
use crate::error::Error;
use mysql_async::{Row, Value};
use std::sync::Arc;

impl BatchDatabase for MysqlOpener {
    /// A batch skips the rows that other transactions have locked. But an insert may also wait for
    /// a lock on the gap between two rows, which cannot be skipped. The batcher therefore keeps
    /// creates apart from renewals.
    const CREATES_CAN_BLOCK: bool = true;

    /// If the server may have closed the session while this process was suspended, it is replaced
    /// first, so that the next request does not fail.
    async fn session(link: &Link<Session>) -> Result<Arc<Session>, Error> {
        let session = link.session().await?;
        if session.has_expired() {
            link.replace(&session).await
        } else {
            Ok(session)
        }
    }

    /// An estimate is enough, since the session rejects a request that is really too large. It is a
    /// cautious one, because a rejected batch is built again for each halving, on the thread that
    /// also sends the renewals.
    fn max_batch_bytes(session: &Session) -> usize {
        // A name occurs up to eight times in the SQL, in hex.
        const MAX_EXPANSION: usize = 16;

        if !session.settings.skips_locked_rows {
            // Only the first statement of a batch always fits.
            return 0;
        }
        session.settings.max_packet / MAX_EXPANSION
    }

    fn is_conflict(error: &Error) -> bool {
        errors::is_conflict(error)
    }

    async fn execute(&self, link: &Link<Session>, statement: &Statement) -> Result<Write, Error> {
        let name = || vec![Value::from(statement.name.as_str())];
        if !statement.is_write() {
            let rows = self.query(link, &select_sql("name = ?"), name()).await?;
            let stored = rows.first().map_or(Ok(Stored::absent()), parse_row)?;
            // Reads share the result type of writes. `Conflict` is the variant for "nothing was
            // written, and this is the current record".
            return Ok(Write::Conflict(stored));
        }

        let session = MysqlOpener::session(link).await?;
        if session.settings.writes_lock_table {
            // With `innodb_autoinc_lock_mode = 0`, a write that waits for its row would keep the
            // whole table locked. So a locking read does the waiting first, which blocks no other
            // lock.
            session
                .run(include_str!("sql/await_row.sql"), name())
                .await?;
        }

        if let StatementKind::Edit(edit) = &statement.kind {
            return edit::execute(&session, &statement.name, edit).await;
        }
        if session.settings.returns_writes {
            return lone_write::execute(&session, statement, &self.claims).await;
        }
        batch::execute_alone(&session, statement, &self.claims).await
    }

    async fn execute_batch(
        &self,
        link: &Link<Session>,
        statements: &[&Statement],
    ) -> Result<Vec<Option<Write>>, BatchError> {
        let session = MysqlOpener::session(link).await?;
        if !session.settings.skips_locked_rows {
            // A batch has more than one statement here only if it was formed for another server.
            let mut results = vec![None; statements.len()];
            results[0] = Some(self.execute(link, statements[0]).await?);
            return Ok(results);
        }

        match batch::execute(&session, statements, &self.claims).await {
            // A read-only client creates no table, and without one every lock is free. A load
            // returns its record as a `Conflict`.
            Err(BatchError::RolledBack(error))
                if self.read_only && errors::is_missing_table(&error) =>
            {
                Ok(vec![
                    Some(Write::Conflict(Stored::absent()));
                    statements.len()
                ])
            }
            // Report the statement as skipped. It is then sent alone, with its texts as parameters
            // instead of hex literals, which need twice the room.
            Err(BatchError::RolledBack(error))
                if errors::is_too_large(&error) && statements.len() == 1 =>
            {
                Ok(vec![None])
            }
            results => results,
        }
    }
}

impl MysqlOpener {
    /// Runs a read. A read-only client treats a missing table as empty.
    async fn query(
        &self,
        link: &Link<Session>,
        sql: &str,
        values: Vec<Value>,
    ) -> Result<Vec<Row>, Error> {
        match MysqlOpener::session(link).await?.run(sql, values).await {
            Err(error) if self.read_only && errors::is_missing_table(&error) => Ok(Vec::new()),
            executed => Ok(executed?.rows),
        }
    }
}
