//! The tools that each group of Rust or Python tests needs.
//!
//! A Rust test that asks for a tool that is not listed here fails, so the table cannot go stale.

use crate::tools::Tool::{self, *};

/// The tools of a group. `--only` installs no others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// Without one of these, the whole group is skipped.
    pub all_tests: Vec<Tool>,
    /// Without one of these, only the tests that use it are skipped.
    pub some_tests: Vec<Tool>,
}

impl Needs {
    pub fn for_all_tests(tools: &[Tool]) -> Needs {
        Needs {
            all_tests: tools.to_vec(),
            some_tests: Vec::new(),
        }
    }

    pub fn for_some_tests(tools: &[Tool]) -> Needs {
        Needs {
            all_tests: Vec::new(),
            some_tests: tools.to_vec(),
        }
    }

    pub fn tools(&self) -> Vec<Tool> {
        [&self.all_tests[..], &self.some_tests].concat()
    }
}

const SQL: [Tool; 2] = [Postgres, Mariadb];

/// The stores that Debian packages.
pub const DEBIAN_STORES: [Tool; 5] = [Redis, Postgres, Mariadb, Etcd, Zookeeper];

const CLOUD_STORES: [Tool; 2] = [Minio, Kubernetes];

/// Returns the needs of a module of the integration tests, or of another group of Rust tests.
pub fn of_rust_group(name: &str) -> Needs {
    let parts: &[&[Tool]] = match name {
        "agent_detach" | "agent_outage" | "bench" | "cluster" | "commands_on_redis"
        | "cooldown_outage" | "durable" | "examples" | "faults" | "killed_clients"
        | "local_queue" | "lock_kinds" | "metrics" | "performance" | "queue" | "quorum"
        | "record" | "redis/list" | "redis_model" | "redlock" | "redlock_quarantine"
        | "redlock_speed" | "scripts" | "sentinel" | "serve" | "edits" | "url_file" => &[&[Redis]],
        "registry" | "script_replies" | "agent_tickets" | "compatibility" | "metrics_file"
        | "demo" | "run" => &[&[Redis]],
        "common_mistakes" | "host_limits" => &[&[Redis, UserNamespaces]],
        "entrypoint" => &[&[UserNamespaces, Python]],
        "agent_orphans" | "default_file" | "time_namespaces" => &[&[UserNamespaces]],
        "redis" => &[&[Redis, Lua]],
        "page" => &[&[Redis, Postgres, Chromium, Nginx]],

        "postgres" | "postgres_standby" => &[&[Postgres, Pgbouncer]],
        "libpq_tls" => &[&[Postgres, Openssl]],
        "mysql" | "mysql_snapshots" | "mysql_triggers" | "mysql_versions" => &[&[Mariadb]],
        "galera" => &[&[Mariadb, Galera]],
        "cross_process" | "nested" | "shared_store" => &[&[Redis, Postgres]],
        "databases" => &[&SQL],
        "fence" | "idle_clients" | "lock_sets" => &[&SQL, &[Redis]],
        "compatible_servers" | "free_rows" | "group_commit" | "transactions" => {
            &[&SQL, &[Pgbouncer]]
        }
        "many_locks" | "units" => &[&SQL, &[Pgbouncer, Redis]],
        "database_errors" | "database_limits" | "database_settings" => &[&SQL, &[Pgbouncer]],
        "restores" => &[&SQL, &[Etcd, Pgbouncer]],
        "deleted_records" => &[&DEBIAN_STORES, &CLOUD_STORES, &[Pgbouncer]],
        "migrations" => &[&SQL, &[Maven, Python]],
        "doctor" => &[&SQL, &[Redis, Lua, Openssl, Pgbouncer, Sqlite]],

        "etcd" => &[&[Etcd, Nginx]],
        "etcd_restarts" => &[&[Etcd37, Openssl]],
        "zookeeper" => &[&[Zookeeper]],
        "read_floods" => &[&SQL, &[Pgbouncer, Zookeeper]],
        "recovery" => &[&[Redis, Zookeeper]],
        "objects" => &[&[Minio]],
        "kubernetes" | "kubernetes_config" => &[&[Kubernetes]],
        "clouds" => &[&CLOUD_STORES, &[Faketime]],

        "credentials" | "deadlocks" | "fallback" | "floods" | "records" | "rivals"
        | "slow_names" | "top" | "urls" | "waiting_tasks" => &[&DEBIAN_STORES],
        "ageing" => &[&DEBIAN_STORES, &CLOUD_STORES, &[Faketime]],
        "preferred_tls" => &[&SQL, &[Openssl, Pgbouncer]],
        "tls" => &[&DEBIAN_STORES, &[Openssl]],
        "tls_renewal" => &[&DEBIAN_STORES, &CLOUD_STORES, &[Nginx, Openssl]],
        "conformance" | "kinds" | "network" | "pools" | "read_only" | "slow_lookups" | "stores"
        | "verify" => &[&DEBIAN_STORES, &CLOUD_STORES],
        "mixed_fleet" => &[&DEBIAN_STORES, &CLOUD_STORES, &[UserNamespaces]],
        "stored_data" => &[&[Redis, Postgres, Sqlite], &CLOUD_STORES],
        "verify_restarts" => &[&DEBIAN_STORES, &CLOUD_STORES, &[Galera, Pgbouncer]],
        _ => &[],
    };
    Needs::for_some_tests(&parts.concat())
}

/// Returns the needs of the file `test_NAME.py` of the Python client or of `suites/languages`.
pub fn of_python_file(name: &str, long: bool) -> Needs {
    let for_all_tests: &[Tool] = match name {
        "host" | "install" | "lease" => &[],
        "applications" => &[Redis, Postgres, Mariadb],
        "backends" => &[Redis, Prometheus, Jaeger],
        "containers" => &[Redis, Node, Go, UserNamespaces],
        "containers_spring" => &[Redis, Maven, UserNamespaces],
        "credentials" => &[Redis, Openssl],
        "shared_locks" => &[Redis, Postgres, Maven, Node, Go],
        "orms" if long => &[
            Redis,
            Postgres,
            PostgresHeaders,
            Pgbouncer,
            Mariadb,
            MariadbHeaders,
            Node,
            Go,
        ],
        "orms" => &[Redis, Postgres, Pgbouncer, Mariadb, Node, Go],
        "payments" => &[Redis, Postgres, Node, Go],
        "production" => &[Redis, Postgres, Maven],
        "queues" => &[Redis, Postgres, Node],
        "sale" => &[Redis, Postgres, Mariadb, Maven, Node, Go],
        "schedulers" if long => &[Redis, Node, Go],
        "ttl_table" => &[Redis, Postgres],
        _ => &[Redis],
    };
    let for_some_tests: &[Tool] = match name {
        "host" => &[UserNamespaces],
        "neighbours" => &[Postgres],
        _ => &[],
    };

    Needs {
        all_tests: [&[PythonPackages], for_all_tests].concat(),
        some_tests: for_some_tests.to_vec(),
    }
}
