//! One row for each test group: its tools, lane, order, servers and part of `--long`.
//!
//! `group.rs` and `redis_versions.rs` explain the columns. A comment on combinations says what covers
//! them by default.

use super::clients::{self, Client};
use super::group::{ExtraBinary, Group, Kind};
use super::parts::REST;
use super::selection::Selection;
use super::windows::WindowsSuite;
use crate::python;
use crate::tools::Tool::{self, *};

const SQL: [Tool; 2] = [Postgres, Mariadb];

const SQL_WITH_POOLER: [Tool; 3] = [Postgres, Mariadb, Pgbouncer];

/// The stores that Debian packages.
pub const DEBIAN_STORES: [Tool; 5] = [Redis, Postgres, Mariadb, Etcd, Zookeeper];

const ALL_STORES: [Tool; 7] = [Redis, Postgres, Mariadb, Etcd, Zookeeper, Minio, Kubernetes];

pub fn rows(long: bool) -> Vec<Group> {
    [
        redis_modules(),
        modules_on_any_redis(),
        database_modules(),
        modules_of_other_stores(),
        modules_on_several_stores(),
        modules_on_all_stores(),
        modules_without_a_server(),
        other_server_versions(),
        python_files(),
        language_suites(long),
        client_suites(),
        documents_and_packages(long),
        platforms(),
    ]
    .concat()
}

/// Redis 6.0 has no `cluster-port`, no ACL rules for channels, and no option that slows its loading.
fn redis_modules() -> Vec<Group> {
    let redis = |name| module(name).uses(&[Redis]);

    vec![
        rust(
            "redis",
            Selection::of(&["redis"]).without(&["list::", "services::"]),
        )
        .uses(&[Redis])
        .since_redis_7(&[
            "cluster",
            "not_granted_without_pubsub",
            "waiter_without_pubsub",
            "loading_server",
        ])
        // These use native releases, ACLs, out-of-memory errors, replica roles, and what the
        // scripts read in `INFO`.
        .version_specific(&[
            "batch_keeps",
            "uncontended_cycle",
            "acl_",
            "full_memory",
            "replica_is_unavailable",
            "recovery::restoring::",
            "eviction::copy_outlasts",
            "eviction::delete_frees",
            "eviction::user_without_info",
        ]),
        // These mocks assume the commands and the errors of Redis 7.
        rust("redis/services", Selection::of(&["redis::services"]))
            .uses(&[Redis, Lua])
            .on_installed_redis_only(),
        // These fill the machine.
        rust("redis/list", Selection::of(&["redis::list"]))
            .uses(&[Redis])
            .exclusive()
            .since_redis_7(&["cluster"]),
        redis("durable")
            .since_redis_7(&["cluster", "user_without_wait"])
            .version_specific(&[
                "grant_waits_for_replication",
                "unattainable_durability",
                "fsync_lock",
            ]),
        redis("cluster").not_on(&[Redis6]),
        redis("sentinel"),
        redis("redlock"),
        redis("redlock_quarantine"),
        redis("commands_on_redis"),
        // These are the tests of the scripts, in the wire crate.
        redis("edits"),
        redis("queue").version_specific(&["acl_"]),
        redis("quorum"),
        redis("record"),
        redis("registry"),
        redis("script_replies"),
        redis("scripts").since_redis_7(&["cluster"]),
    ]
}

fn modules_on_any_redis() -> Vec<Group> {
    let redis = |name| module(name).uses(&[Redis]).on_installed_redis_only();

    vec![
        redis("agent_detach"),
        redis("agent_outage"),
        redis("agent_tickets"),
        redis("bench"),
        redis("common_mistakes").uses(&[UserNamespaces]),
        redis("compatibility"),
        redis("cooldown_outage"),
        redis("demo"),
        redis("examples"),
        redis("faults").exclusive().repeated().in_part("faults"),
        redis("host_limits").uses(&[UserNamespaces]),
        redis("killed_clients"),
        redis("lagging_replica"),
        redis("local_queue"),
        redis("lock_kinds"),
        redis("metrics_file"),
        redis("performance").exclusive(),
        redis("redis_model"),
        redis("redlock_speed").exclusive(),
        redis("run"),
        redis("serve"),
        redis("url_file"),
        // This installs a global recorder, so it needs its own binary.
        binary("metrics", Some("metrics"))
            .uses(&[Redis])
            .on_installed_redis_only(),
    ]
}

fn database_modules() -> Vec<Group> {
    vec![
        module("postgres").uses(&[Postgres, Pgbouncer]),
        module("postgres_standby").uses(&[Postgres, Pgbouncer]),
        module("libpq_tls").uses(&[Postgres, Openssl]),
        module("mysql").uses(&[Mariadb]),
        module("mysql_snapshots").uses(&[Mariadb]),
        module("mysql_takes").uses(&[Mariadb]),
        module("mysql_triggers").uses(&[Mariadb]),
        module("mysql_versions").uses(&[Mariadb]),
        module("galera").uses(&[Mariadb, Galera]),
        module("compatible_servers").uses(&SQL_WITH_POOLER),
        module("database_errors").uses(&SQL_WITH_POOLER),
        module("database_failovers").uses(&SQL_WITH_POOLER),
        module("database_limits").uses(&SQL_WITH_POOLER),
        module("database_settings")
            .uses(&SQL_WITH_POOLER)
            .long_only()
            .in_part("databases"),
        module("databases").uses(&SQL),
        module("free_rows").uses(&SQL_WITH_POOLER),
        module("group_commit").uses(&SQL_WITH_POOLER),
        module("migrations")
            .uses(&SQL)
            .uses(&[Maven, Python])
            .long_only()
            .in_part("databases"),
        module("preferred_tls")
            .uses(&SQL_WITH_POOLER)
            .uses(&[Openssl]),
        module("transactions").uses(&SQL_WITH_POOLER),
    ]
}

fn modules_of_other_stores() -> Vec<Group> {
    vec![
        module("etcd").uses(&[Etcd, Nginx]),
        module("etcd_restarts")
            .uses(&[Etcd37, Openssl])
            .long_only()
            .in_part("newest-servers"),
        module("zookeeper").uses(&[Zookeeper]),
        module("objects").uses(&[Minio]),
        module("kubernetes").uses(&[Kubernetes]),
        module("kubernetes_config").uses(&[Kubernetes]),
        // The combination also runs on a store whose server starts faster.
        module("clouds")
            .uses(&[Minio, Kubernetes, Faketime])
            .combinations(&["clouds::counter_is_exact_when_kubernetes_freezes"]),
    ]
}

fn modules_on_several_stores() -> Vec<Group> {
    vec![
        binary("units", None)
            .uses(&SQL_WITH_POOLER)
            .uses(&[Redis])
            .starts_as(15),
        module("credentials").uses(&DEBIAN_STORES),
        module("cross_process")
            .uses(&[Redis, Postgres])
            .cpu_bound()
            .in_part("contention"),
        module("deadlocks").uses(&DEBIAN_STORES),
        module("doctor")
            .uses(&SQL_WITH_POOLER)
            .uses(&[Redis, Lua, Openssl, Sqlite])
            .starts_as(17),
        module("fallback").uses(&DEBIAN_STORES),
        module("fence").uses(&SQL).uses(&[Redis]),
        module("floods")
            .uses(&DEBIAN_STORES)
            .long_only()
            .in_part("contention"),
        module("idle_clients").uses(&SQL_WITH_POOLER).uses(&[Redis]),
        module("lock_sets").uses(&SQL).uses(&[Redis]),
        module("many_locks")
            .uses(&SQL_WITH_POOLER)
            .uses(&[Redis])
            .with_binary(ExtraBinary::Shipped)
            .exclusive()
            .long_only()
            .in_part("databases"),
        module("nested").uses(&[Redis, Postgres]),
        module("page")
            .uses(&[Redis, Postgres, Mariadb, Chromium, Nginx])
            .combinations(&["page::recoveries::mysql_failover_waits_for_a_holder_that_is_late"])
            .with_binary(ExtraBinary::Shipped)
            .cpu_bound()
            .exclusive_if_long()
            .starts_as(4)
            .in_part("dashboard"),
        module("read_floods")
            .uses(&SQL_WITH_POOLER)
            .uses(&[Zookeeper]),
        module("records").uses(&DEBIAN_STORES),
        module("recovery").uses(&[Redis, Zookeeper]),
        module("restores").uses(&SQL_WITH_POOLER).uses(&[Etcd]),
        // Each combination also runs on a store whose server starts faster.
        module("rivals")
            .uses(&DEBIAN_STORES)
            .exclusive()
            .repeated()
            .in_part("rivals")
            .combinations(&[
                "rivals::tree_dies_first_if_holder_on_etcd",
                "rivals::tree_dies_first_if_holder_on_mysql",
                "rivals::tree_dies_first_if_holder_on_zookeeper",
            ]),
        module("shared_store").uses(&[Redis, Postgres]),
        module("slow_names").uses(&DEBIAN_STORES),
        module("stored_data").uses(&[Redis, Postgres, Sqlite, Minio, Kubernetes]),
        module("tls").uses(&DEBIAN_STORES).uses(&[Openssl]),
        module("top").uses(&DEBIAN_STORES),
        module("urls").uses(&DEBIAN_STORES),
        module("waiting_tasks").uses(&DEBIAN_STORES),
    ]
}

/// Unless its row says otherwise, a combination also runs on a store whose server starts faster.
fn modules_on_all_stores() -> Vec<Group> {
    let all = |name| module(name).uses(&ALL_STORES);

    vec![
        all("ageing").uses(&[Faketime]),
        // The combinations send thousands of requests that each take milliseconds. All four stores
        // share the record engine with PostgreSQL and MySQL, and their own groups check exclusion
        // under faults.
        all("conformance")
            .starts_as(2)
            .in_part("conformance")
            .combinations(&[
                "conformance::etcd::exclusion::never_two",
                "conformance::kubernetes::differential",
                "conformance::kubernetes::exclusion::never_two",
                "conformance::kubernetes::names::strange_names_are",
                "conformance::objects::exclusion::never_two",
                "conformance::zookeeper::exclusion::never_two",
            ]),
        all("deleted_records").uses(&[Pgbouncer]),
        all("kinds")
            .cpu_bound()
            .starts_as(16)
            .in_part("contention")
            .combinations(&["kinds::kubernetes", "kinds::objects", "kinds::zookeeper"]),
        all("mixed_fleet")
            .uses(&[UserNamespaces])
            .with_binary(ExtraBinary::LastRelease)
            .long_only()
            .in_part("mixed_fleet"),
        all("network")
            .starts_as(9)
            .combinations(&["network::kubernetes"]),
        all("pools").combinations(&[
            "pools::stores::cluster",
            "pools::stores::kubernetes",
            "pools::stores::mysql",
            "pools::stores::objects",
            "pools::stores::sqlite",
            "pools::stores::zookeeper",
            "pools::waiting_time::redlock",
        ]),
        all("read_only"),
        all("slow_lookups").combinations(&[
            "slow_lookups::holder_on_etcd",
            "slow_lookups::holder_on_kubernetes",
            "slow_lookups::holder_on_mysql",
            "slow_lookups::holder_on_objects",
            "slow_lookups::holder_on_postgres",
            "slow_lookups::holder_on_zookeeper",
        ]),
        all("stores").combinations(&[
            "stores::commands_work_on_kubernetes",
            "stores::commands_work_on_objects",
            "stores::commands_work_on_zookeeper",
        ]),
        all("tls_renewal").uses(&[Nginx, Openssl]).combinations(&[
            "tls_renewal::kubernetes",
            "tls_renewal::objects",
            "tls_renewal::postgres",
            "tls_renewal::zookeeper",
        ]),
        all("verify").starts_as(10).in_part("verify"),
        all("verify_restarts")
            .uses(&[Galera, Pgbouncer])
            .exclusive()
            .long_only()
            .in_part("verify"),
    ]
}

fn modules_without_a_server() -> Vec<Group> {
    vec![
        module("agent_orphans").uses(&[UserNamespaces, Python]),
        module("broken_engines").in_part("conformance"),
        module("crowds").background().long_only().in_part("crowds"),
        module("default_file").uses(&[UserNamespaces]),
        module("entrypoint").uses(&[UserNamespaces, Python]),
        module("simulation").background().in_part("simulation"),
        module("time_namespaces").uses(&[UserNamespaces]),
        // This installs a global subscriber, so it needs its own binary.
        binary("tracing", Some("tracing")),
    ]
}

/// These repeat the tests of a store on servers that are large downloads.
fn other_server_versions() -> Vec<Group> {
    let newest = |name, tests| rust(name, tests).long_only().in_part("newest-servers");
    let oracle = |name, tests| rust(name, tests).long_only().in_part("databases");
    let shared_suites = Selection::of(&[
        "conformance",
        "database_errors",
        "database_failovers",
        "database_limits",
        "deleted_records",
        "fence",
        "group_commit",
        "records",
        "transactions",
    ]);
    let shared = |store| shared_suites.clone().only(store);
    // MySQL 5.7 ignores `CHECK`, and its writes share no commit.
    let old_mysql_suites = Selection::of(&[
        "compatible_servers",
        "conformance",
        "deleted_records",
        "free_rows",
        "records",
        "transactions",
        "verify",
    ]);
    let old_mysql_limits =
        Selection::of(&["doctor", "fence"]).only(&["old_mysql", "no_check_on_mysql"]);
    let postgres_faults = Selection::of(&["postgres", "postgres_standby"]);
    let mysql_faults =
        Selection::of(&["mysql", "mysql_snapshots", "mysql_takes", "mysql_versions"]);
    let mysql_restarts = Selection::of(&["verify_restarts"]).only(&["mysql"]);

    vec![
        newest("etcd-3.7/faults", Selection::of(&["etcd"])).requires(&[Etcd37, Nginx]),
        newest("etcd-3.7/suites", shared(&["etcd"])).requires(&[Etcd37, Nginx]),
        newest("postgres-18/faults", postgres_faults).requires(&[Postgres18, Pgbouncer]),
        newest("postgres-18/suites", shared(&["postgres"])).requires(&[Postgres18, Pgbouncer]),
        oracle("mysql-9/faults", mysql_faults).requires(&[OracleMysql]),
        oracle("mysql-9/suites", shared(&["mysql"])).requires(&[OracleMysql]),
        oracle("mysql-5.7/suites", old_mysql_suites.only(&["mysql"])).requires(&[OracleMysql57]),
        oracle("mysql-5.7/limits", old_mysql_limits).requires(&[OracleMysql57]),
        rust("verify_restarts/mysql-8", mysql_restarts)
            .requires(&[OracleMysql8])
            .exclusive()
            .long_only()
            .in_part("verify"),
    ]
}

fn python_files() -> Vec<Group> {
    let file = |name| PYTHON_CLIENT.file(name);
    let without_redis = |name| PYTHON_CLIENT.file_without_redis(name);

    vec![
        file("backends")
            .requires(&[Prometheus, Jaeger])
            .in_part("languages"),
        file("check").starts_as(5).in_part("python-conformance"),
        file("credentials").requires(&[Openssl]),
        file("faults").starts_as(14),
        file("manual").uses(&[Postgres]),
        file("neighbours").uses(&[Postgres]),
        file("ttl_table").requires(&[Postgres]),
        without_redis("host").uses(&[UserNamespaces]),
        without_redis("install"),
        without_redis("lease"),
    ]
}

fn language_suites(long: bool) -> Vec<Group> {
    let file = |name| LANGUAGES.file(name);
    let if_long = |tools: &'static [Tool]| if long { tools } else { &[] };
    let mut orms = file("orms")
        .requires(&SQL_WITH_POOLER)
        .requires(&[Node, Go])
        .requires(if_long(&[PostgresHeaders, MariadbHeaders]))
        .in_part("data-layers");

    // One process runs all its files, so that they share their servers and builds.
    orms.kind = Kind::Python(LANGUAGES.folder, vec!["orms/tests".into()]);

    // Only MySQL cannot prepare the savepoints with which a fence looks for its transaction.
    let mut orms_on_mysql = orms.clone().requires(&[OracleMysql]).long_only();
    let layers = ["orms/tests", "-k", "mariadb"].map(String::from);
    orms_on_mysql.name += "-mysql-9";
    orms_on_mysql.kind = Kind::Python(LANGUAGES.folder, layers.into());

    vec![
        file("applications")
            .requires(&SQL)
            .starts_as(13)
            .in_part("applications"),
        file("containers")
            .requires(&[Node, Go, UserNamespaces])
            .in_part("containers"),
        file("containers_spring")
            .requires(&[Maven, UserNamespaces])
            .in_part("containers-spring"),
        orms.starts_as(11),
        orms_on_mysql,
        file("payments")
            .requires(&[Postgres, Node, Go])
            .starts_as(12)
            .in_part("data-layers"),
        file("production").requires(&[Postgres, Maven]),
        file("queues").requires(&[Postgres, Node]).in_part("python"),
        file("sale")
            .requires(&SQL)
            .requires(&[Maven, Node, Go])
            .starts_as(8)
            .in_part("languages"),
        file("schedulers")
            .requires(if_long(&[Node, Go]))
            .in_part("python"),
        file("shared_locks")
            .requires(&[Postgres, Maven, Node, Go])
            .in_part("languages"),
    ]
}

fn client_suites() -> Vec<Group> {
    // The conformance suite is written in Python.
    let client = |name, steps: &'static Client, toolchain| {
        Group::new(name, Kind::Client(steps)).requires(&[toolchain, Python, Redis])
    };
    // Maven must not run twice in one directory.
    let java = |name, steps| {
        client(name, steps, Maven)
            .requires(&[Openssl, Postgres, Mariadb])
            .exclusive_if_long()
    };

    vec![
        java("java", &clients::JAVA)
            .uses(&[UserNamespaces])
            .starts_as(1)
            .in_part("java"),
        java("java/combinations", &clients::JAVA_COMBINATIONS)
            .uses(&[UserNamespaces])
            .long_only()
            .in_part("java"),
        java("java/applications", &clients::JAVA_APPLICATIONS)
            .long_only()
            .in_part("applications"),
        java("java/projects", &clients::JAVA_PROJECTS)
            .uses(&[Gradle])
            .long_only()
            .in_part("java-projects"),
        client("node", &clients::NODE, Node)
            .starts_as(3)
            .in_part("node"),
        client("node/long", &clients::NODE_LONG, Node)
            .exclusive_if_long()
            .long_only()
            .in_part("node"),
        client("go", &clients::GO, Go).starts_as(7).in_part("go"),
        client("go/long", &clients::GO_LONG, Go)
            .with_binary(ExtraBinary::Shipped)
            .long_only()
            .in_part("go"),
    ]
}

fn documents_and_packages(long: bool) -> Vec<Group> {
    let installers: &[Tool] = if long { &[Node, Go] } else { &[] };

    vec![
        Group::new("doc-tests", Kind::DocTests),
        Group::new("completions", Kind::Completions),
        Group::new("docs", Kind::Docs)
            .uses(&[Redis, Jq])
            .starts_as(6),
        Group::new("install", Kind::Install)
            .requires(&[PythonPackages])
            .requires(installers)
            .in_part("install"),
        Group::new("builds", Kind::Builds)
            .uses(&[Redis])
            .background()
            .long_only()
            .in_part("builds"),
        // The released examples replace the doctests of the manual.
        Group::new("released_examples", Kind::ReleasedExamples)
            .requires(&[PythonPackages, Redis, Postgres, Go, Maven, Node])
            .exclusive_if_long()
            .long_only()
            .in_part("examples"),
        Group::new("release", Kind::PreparedRelease)
            .requires(&[Python, Go, Maven, Node])
            .background()
            .long_only()
            .in_part("release"),
        Group::new(
            "traffic/controls",
            Kind::Python("suites", vec!["traffic".into()]),
        )
        .requires(&[PythonPackages])
        .in_part("traffic"),
        Group::new("traffic/comparison", Kind::Traffic)
            .requires(&[PythonPackages, Redis, Postgres, Mariadb, Etcd])
            .exclusive()
            .long_only()
            .in_part("traffic"),
    ]
}

fn platforms() -> Vec<Group> {
    let lints = |name, kind| {
        Group::new(name, kind)
            .background()
            .long_only()
            .in_part("lints")
    };
    let alone = |name, kind| Group::new(name, kind).exclusive().long_only();
    let under_wine = |name, suite| {
        alone(name, Kind::Windows(suite)).requires(&[PythonPackages, Redis, Wine, Micromamba])
    };

    vec![
        lints("features", Kind::Features),
        lints("windows-lints", Kind::WindowsLints).requires(&[Python]),
        lints("macos", Kind::Macos).requires(&[Python]),
        under_wine("windows/library", WindowsSuite::Library).in_part("windows-library"),
        under_wine("windows/cli", WindowsSuite::Cli).in_part("windows-cli"),
        under_wine("windows/clients", WindowsSuite::Clients).in_part("windows-clients"),
        alone("arm64", Kind::Arm64)
            .requires(&[PythonPackages, Redis, Qemu, Buildah])
            .in_part("arm64"),
        alone("chaos", Kind::Chaos)
            .requires(&DEBIAN_STORES)
            .requires(&[Galera, Pgbouncer, PythonPackages, NetworkTools])
            .in_part("chaos"),
    ]
}

/// Returns the group of the integration tests in the module `name`, in all crates.
pub fn module(name: &str) -> Group {
    rust(name, Selection::of(&[name]))
}

/// Returns the group of all tests in the binaries of `target`.
fn binary(name: &str, target: Option<&'static str>) -> Group {
    let selection = Selection {
        target,
        ..Selection::default()
    };
    rust(name, selection)
}

fn rust(name: &str, selection: Selection) -> Group {
    Group::new(name, Kind::Rust(selection))
}

/// A project whose files `test_NAME.py` are the groups `prefix/NAME`. Each file is a group, since
/// pytest runs one test at a time.
pub struct PytestSuite {
    prefix: &'static str,
    /// Where pytest runs.
    pub folder: &'static str,
    /// The directory of the test files, relative to `folder`.
    pub tests: &'static str,
    part: &'static str,
}

pub const PYTHON_CLIENT: PytestSuite = PytestSuite {
    prefix: "python",
    folder: python::PACKAGE_DIR,
    tests: "tests",
    part: "python",
};

pub const LANGUAGES: PytestSuite = PytestSuite {
    prefix: "languages",
    folder: "suites/languages",
    tests: ".",
    part: REST,
};

impl PytestSuite {
    pub fn file(&self, name: &str) -> Group {
        self.file_without_redis(name).requires(&[Redis])
    }

    fn file_without_redis(&self, name: &str) -> Group {
        let kind = Kind::Python(self.folder, vec![format!("{}/test_{name}.py", self.tests)]);
        Group::new(&format!("{}/{name}", self.prefix), kind)
            .requires(&[PythonPackages])
            .exclusive_if_long()
            .in_part(self.part)
    }
}
