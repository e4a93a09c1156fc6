//! The servers and programs that a test may need, and that a machine may lack.

use std::{env, panic};

/// The variable in which `cargo xtask test` lists the tools that a group of tests may use.
pub const AVAILABLE_ENV: &str = "LEASEHOLD_TEST_TOOLS";

/// Precedes the name of the missing tool in the output of a test that [`Tool::require`] stopped.
pub const MISSING_PREFIX: &str = "missing tool: ";

/// A server, a program or a feature of the system. `xtask/src/tools/catalog.rs` says how each one
/// is found and installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the catalog describes each tool")]
pub enum Tool {
    Redis,
    Redis6,
    Redis8,
    Valkey9,
    Postgres,
    Postgres18,
    PostgresHeaders,
    Pgbouncer,
    Mariadb,
    MariadbHeaders,
    Galera,
    OracleMysql,
    OracleMysql8,
    OracleMysql57,
    Etcd,
    Etcd37,
    Zookeeper,
    Minio,
    Kubernetes,
    Chromium,
    Curl,
    Faketime,
    Jq,
    Lua,
    Nginx,
    Openssl,
    Sqlite,
    UserNamespaces,
    NetworkTools,
    Wine,
    Qemu,
    Buildah,
    Micromamba,
    Python,
    PythonPackages,
    Maven,
    Gradle,
    Node,
    Go,
    Prometheus,
    Jaeger,
}

impl Tool {
    /// Stops the current test if `cargo xtask test` does not provide this tool to its group.
    ///
    /// The runner reports the test as skipped if the machine lacks the tool, and as failed if the
    /// group has not declared it. Without the runner, this does nothing. A list of tests per tool
    /// would go stale, and skipping whole groups would leave a machine without servers little to
    /// run.
    pub fn require(self) {
        let Ok(available) = env::var(AVAILABLE_ENV) else {
            return;
        };
        if available.split(',').any(|id| id == self.id()) {
            return;
        }

        eprintln!("{MISSING_PREFIX}{}", self.id());
        // Unlike `panic!`, this prints no message and no backtrace.
        panic::resume_unwind(Box::new(self));
    }

    /// The name by which the runner and the tests refer to the tool.
    pub fn id(self) -> String {
        format!("{self:?}")
    }
}
