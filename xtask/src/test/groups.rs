//! The test groups: their names, and how and when they run.

use super::binaries::TestBinary;
use super::clients::{CLIENTS, Client, LONG_CLIENTS};
use super::needs::{self, DEBIAN_STORES, Needs};
use super::schedule::Job;
use super::windows::WindowsSuite;
use crate::python;
use crate::tools::Tool;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

/// A set of tests that is scheduled and reported as a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub name: String,
    pub kind: Kind,
    pub needs: Needs,
}

impl Job for Group {
    fn is_cpu_bound(&self) -> bool {
        CPU_BOUND
            .iter()
            .chain(&EXCLUSIVE)
            .any(|name| self.is_in(name))
    }
}

impl Group {
    pub fn new(name: &str, kind: Kind, needs: Needs) -> Group {
        Group {
            name: name.into(),
            kind,
            needs,
        }
    }

    /// Returns the group of the integration tests in the module `name`.
    fn for_module(name: &str) -> Group {
        Group::new(
            name,
            Kind::Rust(Selection::new(&[name])),
            needs::of_rust_group(name),
        )
    }

    /// Returns the group of all tests in the binaries of `target`.
    fn for_binary(name: &str, target: Option<&'static str>) -> Group {
        let selection = Selection {
            target,
            ..Selection::default()
        };
        Group::new(name, Kind::Rust(selection), needs::of_rust_group(name))
    }

    fn for_client(client: &'static Client) -> Group {
        Group::new(client.name, Kind::Client(client), client.needs())
    }

    /// Returns true if the group is `name` or a part of it, as `python/fence` is of `python`.
    pub fn is_in(&self, name: &str) -> bool {
        self.name == name || self.name.split('/').next() == Some(name)
    }

    /// Returns true if the group selects a Rust test of these binaries that is not ignored.
    pub fn has_tests_in(&self, binaries: &[TestBinary]) -> bool {
        let Kind::Rust(selection) = &self.kind else {
            return false;
        };

        binaries.iter().any(|binary| {
            let mut tests = binary.tests.iter();
            tests.any(|test| {
                selection.selects(binary.target.as_deref(), test) && !binary.ignored.contains(test)
            })
        })
    }

    pub fn lane(&self, long: bool) -> Lane {
        // Maven must not run twice in one directory, the released examples replace the doctests of
        // the manual, and the others measure speed or load.
        let runs_alone = long
            && [
                "java",
                "languages",
                "node/long",
                "page",
                "python",
                "released_examples",
            ]
            .iter()
            .any(|name| self.is_in(name));

        if EXCLUSIVE.iter().any(|name| self.is_in(name)) || runs_alone {
            Lane::Exclusive
        } else if BACKGROUND.contains(&self.name.as_str()) {
            Lane::Background
        } else {
            Lane::Shared
        }
    }

    /// Returns true if its tests mostly wait, so that it can run more of them than there are cores.
    pub fn mostly_waits(&self, long: bool) -> bool {
        !self.is_cpu_bound() || !long && REPEATED.contains(&self.name.as_str())
    }

    /// The slowest groups start first, so that none of them is left running alone at the end.
    pub fn start_order(&self) -> usize {
        SLOWEST
            .iter()
            .position(|name| *name == self.name)
            .unwrap_or(SLOWEST.len())
    }
}

/// When a group runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Concurrently with other groups.
    Shared,
    /// Concurrently with the shared lane, at a low priority.
    Background,
    /// After all others, one group at a time.
    Exclusive,
}

const CPU_BOUND: [&str; 3] = ["cross_process", "kinds", "page"];

/// These groups only compute, and their result does not depend on real time.
const BACKGROUND: [&str; 7] = [
    "builds",
    CROWDS,
    "features",
    "macos",
    "release",
    "simulation",
    "windows-lints",
];

/// These groups compare speeds, renew hundreds of leases a second, or start so many processes that
/// other groups would lose their leases.
const EXCLUSIVE: [&str; 11] = [
    "arm64",
    "chaos",
    "faults",
    "performance",
    "many_locks",
    "redis/list",
    "redlock_speed",
    "rivals",
    "traffic/comparison",
    VERIFY_RESTARTS,
    "windows",
];

/// These groups run many copies of each test concurrently, and far more with `--long`.
const REPEATED: [&str; 2] = ["faults", "rivals"];

const SLOWEST: [&str; 17] = [
    "java",
    "conformance",
    "node",
    "page",
    "python/check",
    "docs",
    "go",
    "languages/sale",
    "network",
    "verify",
    "languages/orms",
    "languages/payments",
    "languages/applications",
    "python/faults",
    "units",
    "kinds",
    "doctor",
];

/// What a group runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Runs selected tests of the test binaries.
    Rust(Selection),
    /// Runs the examples in the API documentation.
    DocTests,
    /// Checks the CLI's shell completion scripts and man page.
    Completions,
    /// Runs pytest in this directory, with these arguments.
    Python(&'static str, Vec<String>),
    /// Runs the tests of the Java, Node.js or Go client.
    Client(&'static Client),
    /// Checks the documents.
    Docs,
    /// Installs the CLI and the libraries outside of the checkout.
    Install,
    /// Compiles the CLI and the library with the documented commands.
    Builds,
    /// Lints the library with each engine alone.
    Features,
    /// Lints the library, the CLI and their tests for Windows.
    WindowsLints,
    /// Type-checks the library, the CLI, xtask and their tests for macOS.
    Macos,
    /// Runs the Windows build under Wine.
    Windows(WindowsSuite),
    /// Runs the network test briefly, with its negative controls and scripted faults.
    Chaos,
    /// Runs the shipped arm64 binary and the container image in a virtual machine.
    Arm64,
    /// Runs the examples in the manual of the last release.
    ReleasedExamples,
    /// Compares what this build and the last release serve of the same requests.
    Traffic,
    /// Lints the result of `cargo xtask release`.
    PreparedRelease,
}

/// A filter over the tests of the test binaries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The name of the binaries' target under `tests/`, or `None` for unit tests.
    pub target: Option<&'static str>,
    /// An empty list selects all modules.
    pub modules: Vec<String>,
    /// Unless this is empty, a test's name within its module must contain one of these strings.
    pub only: &'static [&'static str],
    pub skip: Option<&'static str>,
}

impl Selection {
    fn new(modules: &[&str]) -> Selection {
        let modules = modules.iter().map(|module| module.to_string()).collect();
        Selection {
            target: Some(INTEGRATION),
            modules,
            ..Selection::default()
        }
    }

    /// Returns true if the test with this full name is selected. The filters of `cargo test`
    /// cannot distinguish the module `redis` from `conformance::redis`.
    pub fn selects(&self, target: Option<&str>, test: &str) -> bool {
        let is_in_module = |module: &String| {
            let Some(name) = test.strip_prefix(&format!("{module}::")) else {
                return false;
            };
            (self.only.is_empty() || self.only.iter().any(|part| name.contains(part)))
                && !self.skip.is_some_and(|skip| name.contains(skip))
        };
        target == self.target && (self.modules.is_empty() || self.modules.iter().any(is_in_module))
    }
}

const INTEGRATION: &str = "integration";

/// These tests install a global recorder or subscriber, so each needs its own binary.
const SEPARATE_BINARIES: [&str; 2] = ["metrics", "tracing"];

/// These tests need the binary of the last release, which takes minutes to build (`--long` only).
pub const MIXED_FLEET: &str = "mixed_fleet";

/// Simulations with very many clients, which take minutes.
const CROWDS: &str = "crowds";

/// A minute of `leasehold verify` on each store, which fills the machine.
const VERIFY_RESTARTS: &str = "verify_restarts";

const LONG_ONLY: [&str; 8] = [
    CROWDS,
    MIXED_FLEET,
    "database_settings",
    "etcd_restarts",
    "floods",
    "many_locks",
    "migrations",
    VERIFY_RESTARTS,
];

/// The oldest supported Redis, and the newest Redis and Valkey, with the names of their groups.
const REDIS_VERSIONS: [(&str, Tool); 3] = [
    ("redis-6.0", Tool::Redis6),
    ("redis-8", Tool::Redis8),
    ("valkey-9", Tool::Valkey9),
];

/// Substrings of the names of tests whose subject differs between Redis versions: native releases,
/// ACLs, out-of-memory errors, replica roles and `WAITAOF`. Only `--long` runs the other tests on
/// every version.
const VERSION_SPECIFIC: [&str; 8] = [
    "batch_keeps",
    "uncontended_cycle",
    "acl_",
    "full_memory",
    "replica_is_unavailable",
    "grant_waits_for_replication",
    "unattainable_durability",
    "fsync_lock",
];

/// Returns the default groups, followed by those that `--long` or `--builds` adds.
///
/// # Errors
/// Fails on an I/O error.
pub fn all(root: &Path, long: bool, builds: bool) -> io::Result<Vec<Group>> {
    let mut groups = vec![Group::for_binary("units", None)];
    let modules = integration_modules(root)?;
    let short_modules = modules
        .iter()
        .filter(|name| !LONG_ONLY.contains(&name.as_str()));
    for name in short_modules {
        if name == "redis" {
            groups.extend(redis_groups());
        } else {
            groups.push(Group::for_module(name));
        }
    }
    groups.extend(SEPARATE_BINARIES.map(|name| Group::for_binary(name, Some(name))));
    for (name, server) in REDIS_VERSIONS {
        groups.extend(redis_version_groups(name, server, long));
    }
    groups.push(Group::new("doc-tests", Kind::DocTests, Needs::default()));
    groups.push(Group::new(
        "completions",
        Kind::Completions,
        Needs::default(),
    ));

    groups.extend(python_groups(root, &PYTHON_CLIENT, long)?);
    groups.extend(python_groups(root, &LANGUAGES, long)?);
    groups.extend(CLIENTS.iter().map(Group::for_client));

    let python = Needs::for_all_tests(&[Tool::PythonPackages]);
    groups.push(Group::new(
        "traffic/controls",
        Kind::Python("suites", vec!["traffic".into()]),
        python.clone(),
    ));
    groups.push(Group::new(
        "docs",
        Kind::Docs,
        Needs::for_some_tests(&[Tool::Redis, Tool::Jq]),
    ));
    let installers = if long {
        Needs::for_all_tests(&[Tool::PythonPackages, Tool::Node, Tool::Go])
    } else {
        python
    };
    groups.push(Group::new("install", Kind::Install, installers));
    if builds || long {
        groups.push(Group::new(
            "builds",
            Kind::Builds,
            Needs::for_some_tests(&[Tool::Redis]),
        ));
    }
    if long {
        groups.extend(long_groups());
    }
    Ok(groups)
}

/// The tests of `list` fill the machine, so they are a group of their own.
fn redis_groups() -> [Group; 2] {
    let group = |name, tests| Group::new(name, Kind::Rust(tests), needs::of_rust_group(name));
    let others = Selection {
        skip: Some("list::"),
        ..Selection::new(&["redis"])
    };

    [
        group("redis", others),
        group("redis/list", Selection::new(&["redis::list"])),
    ]
}

/// Returns the groups that repeat the tests of Redis on another `server`.
fn redis_version_groups(name: &str, server: Tool, long: bool) -> [Group; 2] {
    let modules = [
        "redis::batches",
        "redis::cleanup",
        "redis::connections",
        "redis::faults",
        "redis::foreign_keys",
        "redis::list",
        "redis::permissions",
        "redis::queue",
        "redis::requests",
        "redis::runtimes",
        "redis::server_checks",
        "durable",
        "queue",
        "scripts",
    ];
    let tests = Selection {
        only: if long { &[] } else { &VERSION_SPECIFIC },
        // The cluster tests set `cluster-port`, which Redis 7 introduced.
        skip: (server == Tool::Redis6).then_some("cluster"),
        ..Selection::new(&modules)
    };
    let suites = Selection {
        only: &["redis::"],
        ..Selection::new(&["conformance"])
    };

    let needs = Needs::for_all_tests(&[server]);
    [
        Group::new(name, Kind::Rust(tests), needs.clone()),
        Group::new(&format!("{name}-suites"), Kind::Rust(suites), needs),
    ]
}

fn long_groups() -> Vec<Group> {
    let wine = [
        Tool::PythonPackages,
        Tool::Redis,
        Tool::Wine,
        Tool::Micromamba,
    ];
    let network = [
        &DEBIAN_STORES[..],
        &[Tool::Galera, Tool::Pgbouncer],
        &[Tool::PythonPackages, Tool::NetworkTools],
    ]
    .concat();
    let zig = Needs::for_all_tests(&[Tool::Python]);
    let under_wine =
        |name, suite| Group::new(name, Kind::Windows(suite), Needs::for_all_tests(&wine));
    let mut groups = vec![
        Group::new("features", Kind::Features, Needs::default()),
        Group::new("windows-lints", Kind::WindowsLints, zig.clone()),
        Group::new("macos", Kind::Macos, zig),
        under_wine("windows/library", WindowsSuite::Library),
        under_wine("windows/cli", WindowsSuite::Cli),
        under_wine("windows/clients", WindowsSuite::Clients),
        Group::new("chaos", Kind::Chaos, Needs::for_all_tests(&network)),
    ];
    groups.extend(release_groups());
    groups.extend(LONG_ONLY.map(Group::for_module));
    groups.extend(LONG_CLIENTS.iter().map(Group::for_client));
    groups.extend(newest_server_groups());

    // These repeat MariaDB's tests on Oracle's MySQL, which is a large download.
    let mysql = Needs::for_all_tests(&[Tool::OracleMysql]);
    groups.push(Group::new(
        "mysql-9/faults",
        Kind::Rust(Selection::new(&[
            "mysql",
            "mysql_snapshots",
            "mysql_versions",
        ])),
        mysql.clone(),
    ));
    groups.push(Group::new(
        "mysql-9/suites",
        shared_suites(&["mysql"]),
        mysql,
    ));

    // Only MySQL cannot prepare the savepoints with which a fence looks for its transaction.
    let layers = ["test_orms.py", "-k", "mariadb"].map(String::from);
    let mut needs = needs::of_python_file("orms", true);
    needs.all_tests.push(Tool::OracleMysql);
    groups.push(Group::new(
        "languages/orms-mysql-9",
        Kind::Python(LANGUAGES.folder, layers.into()),
        needs,
    ));

    let restarts = Selection {
        only: &["mysql"],
        ..Selection::new(&[VERIFY_RESTARTS])
    };
    groups.push(Group::new(
        "verify_restarts/mysql-8",
        Kind::Rust(restarts),
        Needs::for_all_tests(&[Tool::OracleMysql8]),
    ));
    groups.extend(oldest_mysql_groups());
    groups
}

/// Returns the groups for MySQL 5.7, which ignores `CHECK`, and on which writes share no commit.
fn oldest_mysql_groups() -> [Group; 2] {
    let group = |name, modules, only| {
        let selection = Selection {
            only,
            ..Selection::new(modules)
        };
        let needs = Needs::for_all_tests(&[Tool::OracleMysql57]);
        Group::new(name, Kind::Rust(selection), needs)
    };
    let suites = [
        "compatible_servers",
        "conformance",
        "deleted_records",
        "free_rows",
        "records",
        "transactions",
        "verify",
    ];

    [
        group("mysql-5.7/suites", &suites, &["mysql"]),
        group(
            "mysql-5.7/limits",
            &["doctor", "fence"],
            &["old_mysql", "no_check_on_mysql"],
        ),
    ]
}

/// Returns the groups that repeat the tests of etcd and PostgreSQL on their newest versions.
fn newest_server_groups() -> [Group; 4] {
    let modules = |names| Kind::Rust(Selection::new(names));
    let etcd = Needs::for_all_tests(&[Tool::Etcd37, Tool::Nginx]);
    let postgres = Needs::for_all_tests(&[Tool::Postgres18, Tool::Pgbouncer]);

    [
        Group::new("etcd-3.7/faults", modules(&["etcd"]), etcd.clone()),
        Group::new("etcd-3.7/suites", shared_suites(&["etcd"]), etcd),
        Group::new(
            "postgres-18/faults",
            modules(&["postgres", "postgres_standby"]),
            postgres.clone(),
        ),
        Group::new("postgres-18/suites", shared_suites(&["postgres"]), postgres),
    ]
}

/// Selects the tests of these `stores` in the modules that several stores share.
fn shared_suites(stores: &'static [&'static str]) -> Kind {
    let modules = [
        "conformance",
        "database_errors",
        "database_limits",
        "deleted_records",
        "fence",
        "group_commit",
        "records",
        "transactions",
    ];
    Kind::Rust(Selection {
        only: stores,
        ..Selection::new(&modules)
    })
}

/// Returns the groups that check what a release ships.
fn release_groups() -> [Group; 4] {
    let guest =
        Needs::for_all_tests(&[Tool::PythonPackages, Tool::Redis, Tool::Qemu, Tool::Buildah]);
    let linters = Needs::for_all_tests(&[Tool::Python, Tool::Go, Tool::Maven, Tool::Node]);
    let clients = Needs::for_all_tests(&[
        Tool::PythonPackages,
        Tool::Redis,
        Tool::Postgres,
        Tool::Go,
        Tool::Maven,
        Tool::Node,
    ]);
    let stores = Needs::for_all_tests(&[
        Tool::PythonPackages,
        Tool::Redis,
        Tool::Postgres,
        Tool::Mariadb,
        Tool::Etcd,
    ]);

    [
        Group::new("arm64", Kind::Arm64, guest),
        Group::new("released_examples", Kind::ReleasedExamples, clients),
        Group::new("release", Kind::PreparedRelease, linters),
        Group::new("traffic/comparison", Kind::Traffic, stores),
    ]
}

/// A project whose files `test_NAME.py` are the groups `prefix/NAME`.
struct PytestSuite {
    prefix: &'static str,
    /// Where pytest runs.
    folder: &'static str,
    /// The directory of the test files, relative to `folder`.
    tests: &'static str,
}

const PYTHON_CLIENT: PytestSuite = PytestSuite {
    prefix: "python",
    folder: python::PACKAGE_DIR,
    tests: "tests",
};

const LANGUAGES: PytestSuite = PytestSuite {
    prefix: "languages",
    folder: "suites/languages",
    tests: ".",
};

/// Returns one group per Python test file, since pytest runs one test at a time.
fn python_groups(root: &Path, suite: &PytestSuite, long: bool) -> io::Result<Vec<Group>> {
    let mut groups = Vec::new();
    for entry in fs::read_dir(root.join(suite.folder).join(suite.tests))
        .into_iter()
        .flatten()
    {
        let path = entry?.path();
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        if let Some(name) = file
            .strip_prefix("test_")
            .and_then(|rest| rest.strip_suffix(".py"))
            && (long || !fs::read_to_string(&path)?.contains("pytestmark = pytest.mark.long"))
        {
            let kind = Kind::Python(suite.folder, vec![format!("{}/{file}", suite.tests)]);
            groups.push(Group::new(
                &format!("{}/{name}", suite.prefix),
                kind,
                needs::of_python_file(name, long),
            ));
        }
    }
    groups.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(groups)
}

fn integration_modules(root: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in fs::read_dir(root.join("crates"))? {
        let folder = entry?.path().join("tests").join(INTEGRATION);
        for module in fs::read_dir(folder).into_iter().flatten() {
            names.extend(
                module?
                    .path()
                    .file_stem()
                    .map(|name| name.to_string_lossy().into()),
            );
        }
    }
    names.retain(|name: &String| name != "main" && name != "support");
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_test_module_except_support_is_a_group() {
        let dir = tempfile::tempdir().unwrap();
        let tests = dir.path().join("crates/a/tests/integration");
        fs::create_dir_all(tests.join("support")).unwrap();
        fs::create_dir_all(tests.join("big")).unwrap();
        for file in [
            "faults.rs",
            "mixed_fleet.rs",
            "support/mod.rs",
            "big/mod.rs",
            "main.rs",
        ] {
            fs::write(tests.join(file), "").unwrap();
        }

        let names = |long| -> Vec<String> {
            all(dir.path(), long, false)
                .unwrap()
                .into_iter()
                .map(|group| group.name)
                .collect()
        };
        let short = names(false);
        assert_eq!(short[..3], ["units", "big", "faults"]);
        assert!(short.contains(&"valkey-9".to_owned()) && !short.contains(&"support".to_owned()));
        let long = names(true);
        let (first, added) = long.split_at(short.len());
        assert_eq!(first, short);
        let mysql = ["mysql-9/faults", "mysql-9/suites", "languages/orms-mysql-9"];
        assert_eq!(
            added,
            [
                &["builds", "features", "windows-lints", "macos"][..],
                &["windows/library", "windows/cli", "windows/clients", "chaos"],
                &[
                    "arm64",
                    "released_examples",
                    "release",
                    "traffic/comparison"
                ],
                &LONG_ONLY,
                &LONG_CLIENTS.map(|client| client.name),
                &["etcd-3.7/faults", "etcd-3.7/suites"],
                &["postgres-18/faults", "postgres-18/suites"],
                &mysql,
                &["verify_restarts/mysql-8"],
                &["mysql-5.7/suites", "mysql-5.7/limits"]
            ]
            .concat()
        );
    }

    #[test]
    fn python_test_file_is_a_group_unless_marked_long() {
        let dir = tempfile::tempdir().unwrap();
        let tests = dir.path().join("clients/python/tests");
        fs::create_dir_all(&tests).unwrap();
        let long = "pytestmark = pytest.mark.long\n";
        for (file, text) in [("test_b.py", ""), ("test_a.py", long), ("conftest.py", "")] {
            fs::write(tests.join(file), text).unwrap();
        }

        let kind = Kind::Python("clients/python", vec!["tests/test_b.py".into()]);
        let b = Group::new("python/b", kind, needs::of_python_file("b", false));
        assert_eq!(
            python_groups(dir.path(), &PYTHON_CLIENT, false).unwrap(),
            [b]
        );
        assert_eq!(
            python_groups(dir.path(), &PYTHON_CLIENT, true).unwrap()[0].name,
            "python/a"
        );
    }

    #[test]
    fn other_redis_versions_run_all_tests_only_if_long() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("crates")).unwrap();
        let runs = |long, test| {
            all(dir.path(), long, false)
                .unwrap()
                .iter()
                .any(|group| match &group.kind {
                    Kind::Rust(tests) => {
                        group.name.starts_with("redis-8") && tests.selects(Some(INTEGRATION), test)
                    }
                    _ => false,
                })
        };

        assert!(runs(false, "durable::fsync_lock") && runs(false, "conformance::redis::a"));
        assert!(
            !runs(false, "redis::connections::a_unix_socket")
                && runs(true, "redis::connections::a_unix_socket")
        );
    }

    #[test]
    fn selection_distinguishes_similar_module_names() {
        let redis = Selection {
            skip: Some("cluster"),
            ..Selection::new(&["redis"])
        };

        assert!(redis.selects(Some(INTEGRATION), "redis::a_lock_is_free"));
        assert!(!redis.selects(None, "redis::a_unit_test"));
        for other in [
            "conformance::redis::a",
            "redis_model::a",
            "redis::a_cluster",
        ] {
            assert!(!redis.selects(Some(INTEGRATION), other), "{other}");
        }
    }
}
