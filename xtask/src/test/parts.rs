//! The parts of `--long`, which a person or a workflow runs one at a time.

use super::groups::Group;

/// A set of groups. Split one that takes over 30 minutes on two cores, once everything is built.
#[derive(Debug, PartialEq, Eq)]
pub struct Part {
    pub name: &'static str,
    pub description: &'static str,
    /// Its groups. A group that several parts name belongs to the first.
    groups: &'static [&'static str],
}

/// `.github/workflows/long.yml` has one job for each.
pub const PARTS: [Part; 35] = [
    Part {
        name: "lints",
        description: "Clippy for each feature alone and for Windows, and a type-check for macOS",
        groups: &["features", "windows-lints", "macos"],
    },
    Part {
        name: "builds",
        description: "the README's `cargo run`, `cargo install --git` and `cargo add --git`",
        groups: &["builds"],
    },
    Part {
        name: "install",
        description: "the packaged crates, the wheel, `pip install` from Git, and `dist PACKAGE`",
        groups: &["install"],
    },
    Part {
        name: "arm64",
        description: "the shipped binary and the container image in QEMU, with reboots and power cuts",
        groups: &["arm64"],
    },
    Part {
        name: "examples",
        description: "the examples in the manual of the last release, in each language",
        groups: &["released_examples"],
    },
    Part {
        name: "release",
        description: "the lints on the result of `cargo xtask release`",
        groups: &["release"],
    },
    Part {
        name: "conformance",
        description: "every suite on every store, with new seeds",
        groups: &["conformance", "broken_engines"],
    },
    Part {
        name: "contention",
        description: "processes and kinds of locks that contend for one name, and floods of acquires",
        groups: &["cross_process", "floods", "kinds"],
    },
    Part {
        name: "verify",
        description: "`leasehold verify` for a minute on each store, while its server restarts",
        groups: &["verify", "verify_restarts"],
    },
    Part {
        name: "faults",
        description: "each decisive fault 100 times",
        groups: &["faults"],
    },
    Part {
        name: "rivals",
        description: "each race between commands 100 times",
        groups: &["rivals"],
    },
    Part {
        name: "redis-versions",
        description: "the tests of a single server on Redis 6.0, Redis 8 and Valkey 9",
        groups: &[
            "redis-6.0",
            "redis-6.0-suites",
            "redis-8",
            "redis-8-suites",
            "valkey-9",
            "valkey-9-suites",
        ],
    },
    Part {
        name: "newest-servers",
        description: "the tests of etcd and PostgreSQL on their newest versions, and rolling restarts of etcd",
        groups: &["etcd-3.7", "etcd_restarts", "postgres-18"],
    },
    Part {
        name: "databases",
        description: "Oracle's MySQL, very many locks of one client, and migration tools",
        groups: &[
            "mysql-9",
            "mysql-5.7",
            "many_locks",
            "migrations",
            "database_settings",
        ],
    },
    Part {
        name: "simulation",
        description: "the simulator's seeds up to 1,999",
        groups: &["simulation"],
    },
    Part {
        name: "crowds",
        description: "simulations with hundreds of clients",
        groups: &["crowds"],
    },
    Part {
        name: "mixed_fleet",
        description: "the last release beside this build",
        groups: &["mixed_fleet"],
    },
    Part {
        name: "traffic",
        description: "a service's requests on real servers, beside the last release and a polled lock",
        groups: &["traffic"],
    },
    Part {
        name: "chaos",
        description: "the network test, with its controls and scripted faults",
        groups: &["chaos"],
    },
    Part {
        name: "dashboard",
        description: "the dashboard under load, and for ten minutes without an alert",
        groups: &["page"],
    },
    Part {
        name: "python-conformance",
        description: "every variant of the client conformance suite, and its controls",
        groups: &["python/check"],
    },
    Part {
        name: "languages",
        description: "all clients together: the sale on each store, shared locks and telemetry",
        groups: &[
            "languages/sale",
            "languages/shared_locks",
            "python/backends",
        ],
    },
    Part {
        name: "containers",
        description: "100 exits of each kind from a container, in Python, Node.js and Go",
        groups: &["languages/containers"],
    },
    Part {
        name: "containers-spring",
        description: "100 exits of each kind from a container with a Spring application",
        groups: &["languages/containers_spring"],
    },
    Part {
        name: "data-layers",
        description: "fences through every ORM and driver",
        groups: &[
            "languages/orms",
            "languages/orms-mysql-9",
            "languages/payments",
        ],
    },
    Part {
        name: "applications",
        description: "generated Python and Spring applications, with and without their locks",
        groups: &["languages/applications", "java/applications"],
    },
    Part {
        name: "python",
        description: "the other tests of the Python client, with crowds; job queues and schedulers",
        groups: &["python", "languages/queues", "languages/schedulers"],
    },
    Part {
        name: "java-projects",
        description: "applications that Maven and Gradle build",
        groups: &["java/projects"],
    },
    Part {
        name: "java",
        description: "the Java client and the Spring starter in all combinations",
        groups: &["java"],
    },
    Part {
        name: "node",
        description: "the Node.js client in all combinations",
        groups: &["node"],
    },
    Part {
        name: "go",
        description: "the Go client in all combinations",
        groups: &["go"],
    },
    Part {
        name: "windows-library",
        description: "the unit tests and conformance suites under Wine",
        groups: &["windows/library"],
    },
    Part {
        name: "windows-cli",
        description: "the CLI under Wine",
        groups: &["windows/cli"],
    },
    Part {
        name: "windows-clients",
        description: "the four clients under Wine",
        groups: &["windows/clients"],
    },
    Part {
        name: "rest",
        description: "all other groups, with new seeds and on every store",
        groups: &[],
    },
];

impl Part {
    /// Returns the part that runs `group`.
    pub fn of(group: &Group) -> &'static Part {
        let names_group = |part: &&Part| part.groups.iter().any(|name| group.is_in(name));
        let rest = &PARTS[PARTS.len() - 1];
        PARTS.iter().find(names_group).unwrap_or(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::groups;
    use crate::tree;
    use std::fs;

    #[test]
    fn every_part_has_the_groups_that_it_names() {
        let groups = groups::all(&tree::root(), true, false).unwrap();

        for part in &PARTS {
            let own: Vec<&Group> = groups
                .iter()
                .filter(|group| Part::of(group) == part)
                .collect();

            assert!(!own.is_empty(), "{}", part.name);
            for name in part.groups {
                assert!(own.iter().any(|group| group.is_in(name)), "{name}");
            }
        }
    }

    #[test]
    fn scheduled_workflow_runs_every_part() {
        let workflow = fs::read_to_string(tree::root().join(".github/workflows/long.yml")).unwrap();

        let (_, matrix) = workflow.split_once("        part:\n").unwrap();
        let listed: Vec<&str> = matrix
            .lines()
            .map_while(|line| line.trim_start().strip_prefix("- "))
            .collect();

        assert_eq!(listed, PARTS.map(|part| part.name));
    }
}
