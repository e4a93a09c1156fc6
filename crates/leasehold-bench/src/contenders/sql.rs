//! The usual locks of PostgreSQL and MariaDB: the server's native lock, and a polled table.

use super::{Locker, USUAL_POLL_INTERVAL};
use crate::Error;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Opts, OptsBuilder};
use tokio_postgres::{Client, NoTls, Statement};

/// Indexes into a pair of statements.
const ACQUIRE: usize = 0;
const RELEASE: usize = 1;

const ADVISORY_LOCK: [&str; 2] = [
    "SELECT pg_advisory_lock(hashtext($1))",
    "SELECT pg_advisory_unlock(hashtext($1))",
];
const SHARED_ADVISORY_LOCK: [&str; 2] = [
    "SELECT pg_advisory_lock_shared(hashtext($1))",
    "SELECT pg_advisory_unlock_shared(hashtext($1))",
];
const GET_LOCK: [&str; 2] = ["DO GET_LOCK(?, 600)", "DO RELEASE_LOCK(?)"];
const LOCK_TABLE: [&str; 2] = [
    include_str!("../sql/table_acquire.sql"),
    include_str!("../sql/table_release.sql"),
];

/// One task's lock, with a connection of its own and prepared statements.
pub struct SqlLock {
    session: Session,
    name: String,
    is_polled: bool,
}

impl SqlLock {
    /// An advisory lock, or `GET_LOCK`.
    pub async fn native(url: &str, name: &str) -> Result<SqlLock, Error> {
        let statements = if is_postgres(url) {
            ADVISORY_LOCK
        } else {
            GET_LOCK
        };
        Ok(SqlLock {
            session: Session::open(url, statements).await?,
            name: name.to_owned(),
            is_polled: false,
        })
    }

    /// A shared advisory lock.
    pub async fn shared(url: &str, name: &str) -> Result<SqlLock, Error> {
        Ok(SqlLock {
            session: Session::open(url, SHARED_ADVISORY_LOCK).await?,
            name: name.to_owned(),
            is_polled: false,
        })
    }

    /// A row of the lock table, which must exist.
    pub async fn in_table(url: &str, name: &str) -> Result<SqlLock, Error> {
        Ok(SqlLock {
            session: Session::open(url, LOCK_TABLE).await?,
            name: name.to_owned(),
            is_polled: true,
        })
    }
}

impl Locker for SqlLock {
    async fn acquire(&mut self) -> Result<u64, Error> {
        while self.session.execute(ACQUIRE, &self.name).await? == 0 && self.is_polled {
            tokio::time::sleep(USUAL_POLL_INTERVAL).await;
        }
        Ok(0)
    }

    async fn release(&mut self) -> Result<(), Error> {
        self.session.execute(RELEASE, &self.name).await?;
        Ok(())
    }
}

enum Session {
    Postgres(Client, Vec<Statement>),
    Mysql(Conn, [&'static str; 2]),
}

impl Session {
    async fn open(url: &str, statements: [&'static str; 2]) -> Result<Session, Error> {
        if !is_postgres(url) {
            // The driver would otherwise move to the server's Unix socket, and bypass the proxy.
            let options = OptsBuilder::from_opts(Opts::from_url(url)?).prefer_socket(false);
            return Ok(Session::Mysql(Conn::new(options).await?, statements));
        }

        let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
        tokio::spawn(connection);
        let mut prepared = Vec::new();
        for statement in statements {
            prepared.push(client.prepare(&statement.replace('?', "$1")).await?);
        }
        Ok(Session::Postgres(client, prepared))
    }

    /// Returns the number of affected rows.
    async fn execute(&mut self, index: usize, name: &str) -> Result<u64, Error> {
        match self {
            Session::Postgres(client, statements) => {
                Ok(client.execute(&statements[index], &[&name]).await?)
            }
            Session::Mysql(connection, statements) => {
                connection.exec_drop(statements[index], (name,)).await?;
                Ok(connection.affected_rows())
            }
        }
    }
}

fn is_postgres(url: &str) -> bool {
    url.starts_with("postgres")
}
