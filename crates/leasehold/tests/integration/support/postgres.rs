//! The PostgreSQL fixture for the conformance suites.

use leasehold::ResourceName;
use leasehold::conformance::{Pending, Store};
use leasehold::engine::{Context, Engine};
use leasehold::engines;
use leasehold::runtime::Runtime;
pub use leasehold_testkit::postgres::PostgresServer;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

/// Returns the SQL that creates the schema and grants the privileges that the manual lists.
fn setup_sql(schema: &str) -> String {
    let grants = include_str!("../../../../../docs/stores/postgres.md")
        .split("```sql\n")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    let tables = concat!(
        include_str!("../../../src/engines/postgres/sql/schema.sql"),
        include_str!("../../../src/engines/postgres/sql/tables.sql")
    )
    .replace("{schema}", schema);
    tables
        + &grants
            .replace("SCHEMA leasehold", &format!("SCHEMA {schema}"))
            .replace("leasehold.", &format!("{schema}."))
}

/// Opens an isolated store: a fresh schema on a server that all tests of this process share.
pub fn open() -> impl Store {
    static SERVER: OnceLock<PostgresServer> = OnceLock::new();
    static NEXT_SCHEMA: AtomicU32 = AtomicU32::new(0);
    let schema = format!("s{}", NEXT_SCHEMA.fetch_add(1, Ordering::Relaxed));
    let server = SERVER.get_or_init(|| {
        let server = PostgresServer::start();
        server.query("CREATE USER app");
        server
    });
    server.query(&setup_sql(&schema));
    Fixture {
        server,
        schema,
        runtime: Runtime::with_thread("postgres").unwrap(),
    }
}

struct Fixture {
    server: &'static PostgresServer,
    schema: String,
    runtime: Runtime,
}

impl Store for Fixture {
    fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    fn connect(&self, context: Context) -> Pending<'_, Arc<dyn Engine>> {
        Box::pin(async move {
            let url = format!(
                "{}?schema={}",
                self.server.url().replace("postgres@", "app@"),
                self.schema
            );
            engines::open(&url, context)
                .await
                .unwrap_or_else(|error| panic!("the server must be reachable: {error:?}"))
        })
    }

    fn residue<'a>(&'a self, resource: &'a ResourceName) -> Pending<'a, Vec<String>> {
        let name = resource.as_str().replace('\'', "''");
        let rows = self.server.query(&format!(
            "SELECT body FROM {}.lock WHERE name = '{name}' AND body <> ''",
            self.schema
        ));
        Box::pin(async { rows })
    }
}
