//! The MySQL fixture for the conformance suites, on MariaDB by default.

use leasehold::ResourceName;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
pub use leasehold_testkit::mysql::MysqlServer;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

/// Returns the SQL that creates the table, and a user with the privileges that the manual lists.
fn setup_sql(database: &str) -> String {
    let grants = include_str!("../../../../../docs/stores/mysql.md")
        .split("```sql\n")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    let table = include_str!("../../../src/engines/mysql/sql/schema.sql");
    format!(
        "CREATE USER IF NOT EXISTS app; CREATE DATABASE {database}; USE {database}; {table}{grants}"
    )
}

/// Opens an isolated store: a fresh database on a server that all tests of this process share.
pub fn open() -> impl Store {
    static SERVER: OnceLock<MysqlServer> = OnceLock::new();
    static NEXT_DATABASE: AtomicU32 = AtomicU32::new(0);
    let server = SERVER.get_or_init(MysqlServer::start);
    let database = format!("d{}", NEXT_DATABASE.fetch_add(1, Ordering::Relaxed));
    server.query(&setup_sql(&database));
    Fixture {
        server,
        database,
        runtime: Runtime::with_thread("mysql").unwrap(),
    }
}

struct Fixture {
    server: &'static MysqlServer,
    database: String,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            let connected = engines::open(
                &self.server.url(&self.database).replace("root@", "app@"),
                context,
            )
            .await;
            connected.unwrap_or_else(|error| panic!("the server must be reachable: {error:?}"))
        })
    }

    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        let name: String = resource
            .as_str()
            .bytes()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let table = format!("{}.leasehold_lock", self.database);
        let rows = self.server.query(&format!(
            "SELECT body FROM {table} WHERE name = x'{name}' AND body <> ''"
        ));
        Box::pin(async { rows })
    }
}
