//! PostgreSQL and MySQL behind one type, for the tests that both must pass.

use leasehold::{Guard, TransactionCheck};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::{Pooler, PostgresServer};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::sqlx::{
    self, AssertSqlSafe, Connection, Executor, MySqlConnection, PgConnection,
};
use std::any::Any;

pub enum Database {
    Postgres(PostgresServer),
    /// Clients connect through PgBouncer in transaction mode.
    Pooled(Pooler, PostgresServer),
    Mysql(MysqlServer),
}

impl Database {
    pub fn postgres() -> Database {
        Database::Postgres(PostgresServer::start())
    }

    pub fn pooled() -> Database {
        let server = PostgresServer::start();
        Database::Pooled(Pooler::start(&server), server)
    }

    pub fn mysql() -> Database {
        Database::mysql_with(&[])
    }

    pub fn mysql_with(options: &[&str]) -> Database {
        let server = MysqlServer::start_with(options);
        server.query("CREATE DATABASE app");
        Database::Mysql(server)
    }

    pub fn url(&self) -> String {
        match self {
            Database::Postgres(server) => server.url(),
            Database::Pooled(pooler, _) => pooler.url(),
            Database::Mysql(server) => server.url("app"),
        }
    }

    /// Returns a proxy, and a URL that connects through it.
    pub fn proxy(&self) -> (Proxy, String) {
        let url = self.url();
        let port = url.rsplit([':', '/']).nth(1).unwrap();
        let proxy = Proxy::for_port(port.parse().unwrap());
        let url = url.replace(&format!(":{port}/"), &format!(":{}/", proxy.port()));
        (proxy, url)
    }

    /// Runs a statement, with `{table}` replaced by the name of the lock table.
    pub fn query(&self, sql: &str) -> Vec<String> {
        match self {
            Database::Postgres(server) | Database::Pooled(_, server) => {
                server.query(&sql.replace("{table}", "leasehold.lock"))
            }
            Database::Mysql(server) => server.query(&sql.replace("{table}", "app.leasehold_lock")),
        }
    }

    /// Counts the rows whose names start with `prefix`.
    pub fn count_rows(&self, prefix: &str) -> usize {
        let sql = format!("SELECT count(*) FROM {{table}} WHERE name LIKE '{prefix}%'");
        self.query(&sql)[0].parse().unwrap()
    }

    /// Makes the rows whose names start with `prefix` eleven minutes older.
    pub fn age_rows(&self, prefix: &str) {
        self.query(&format!(
            "UPDATE {{table}} SET time_base = time_base - 660000000 WHERE name LIKE '{prefix}%'"
        ));
    }

    /// Returns a counter that increases with each commit that writes.
    pub fn commit_count(&self) -> u64 {
        let rows = self.query(match self {
            Database::Mysql(_) => "SHOW GLOBAL STATUS LIKE 'Com_insert'",
            _ => "SELECT txid_current()",
        });
        rows[0].rsplit('\t').next().unwrap().parse().unwrap()
    }

    /// Runs each guard's transaction check in a transaction that stays open until the result is
    /// dropped. On MySQL, it also takes the gap lock that covers the name `gap:`.
    pub async fn lock_rows(&self, guards: &[Guard]) -> Box<dyn Any> {
        macro_rules! check_all {
            ($connection:expr) => {{
                let mut connection = $connection.await.unwrap();
                connection.execute("BEGIN").await.unwrap();
                for guard in guards {
                    let TransactionCheck {
                        sql,
                        resource,
                        claim,
                        ..
                    } = guard.transaction_check().unwrap();
                    let check = sqlx::query(AssertSqlSafe(sql)).bind(resource).bind(claim);
                    check.execute(&mut connection).await.unwrap();
                }
                connection
            }};
        }
        match self {
            Database::Postgres(server) | Database::Pooled(_, server) => {
                Box::new(check_all!(PgConnection::connect(&server.url())))
            }
            Database::Mysql(_) => {
                let mut connection = check_all!(MySqlConnection::connect(&self.url()));
                let gap = "SELECT name FROM leasehold_lock WHERE name = 'gap:' FOR UPDATE";
                connection.execute(gap).await.unwrap();
                Box::new(connection)
            }
        }
    }
}
