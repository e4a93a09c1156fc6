//! The parts of `--long`, which a person or a workflow runs one at a time.

/// The part of a group whose row names none.
pub const REST: &str = "rest";

/// A set of groups, whose rows name it. Split one that takes over 30 minutes on two cores, once everything is built.
#[derive(Debug, PartialEq, Eq)]
pub struct Part {
    pub name: &'static str,
    pub description: &'static str,
}

/// `.github/workflows/long.yml` has one job for each.
pub const PARTS: [Part; 35] = [
    Part {
        name: "lints",
        description: "Clippy for each feature alone and for Windows, and a type-check for macOS",
    },
    Part {
        name: "builds",
        description: "the README's `cargo run`, `cargo install --git` and `cargo add --git`",
    },
    Part {
        name: "install",
        description: "the packaged crates, the wheel, `pip install` from Git, and `dist PACKAGE`",
    },
    Part {
        name: "arm64",
        description: "the shipped binary and the container image in QEMU, with reboots and power cuts",
    },
    Part {
        name: "examples",
        description: "the examples in the manual of the last release, in each language",
    },
    Part {
        name: "release",
        description: "the lints on the result of `cargo xtask release`",
    },
    Part {
        name: "conformance",
        description: "every suite on every store, with new seeds",
    },
    Part {
        name: "contention",
        description: "processes and kinds of locks that contend for one name, and floods of acquires",
    },
    Part {
        name: "verify",
        description: "`leasehold verify` for a minute on each store, while its server restarts",
    },
    Part {
        name: "faults",
        description: "each decisive fault 100 times",
    },
    Part {
        name: "rivals",
        description: "each race between commands 100 times",
    },
    Part {
        name: "redis-versions",
        description: "the Redis modules on Redis 6.0, Redis 8 and Valkey 9",
    },
    Part {
        name: "newest-servers",
        description: "the tests of etcd and PostgreSQL on their newest versions, and rolling restarts of etcd",
    },
    Part {
        name: "databases",
        description: "Oracle's MySQL, very many locks of one client, and migration tools",
    },
    Part {
        name: "simulation",
        description: "the simulator's seeds up to 1,999",
    },
    Part {
        name: "crowds",
        description: "simulations with hundreds of clients",
    },
    Part {
        name: "mixed_fleet",
        description: "the last release beside this build",
    },
    Part {
        name: "traffic",
        description: "a service's requests on real servers, beside the last release and a polled lock",
    },
    Part {
        name: "chaos",
        description: "the network test, with its controls and scripted faults",
    },
    Part {
        name: "dashboard",
        description: "the dashboard under load, and for ten minutes without an alert",
    },
    Part {
        name: "python-conformance",
        description: "every variant of the client conformance suite, and its controls",
    },
    Part {
        name: "languages",
        description: "all clients together: the sale on each store, shared locks and telemetry",
    },
    Part {
        name: "containers",
        description: "100 exits of each kind from a container, in Python, Node.js and Go",
    },
    Part {
        name: "containers-spring",
        description: "100 exits of each kind from a container with a Spring application",
    },
    Part {
        name: "data-layers",
        description: "fences through every ORM and driver",
    },
    Part {
        name: "applications",
        description: "generated Python and Spring applications, with and without their locks",
    },
    Part {
        name: "python",
        description: "the other tests of the Python client, with crowds; job queues and schedulers",
    },
    Part {
        name: "java-projects",
        description: "applications that Maven and Gradle build",
    },
    Part {
        name: "java",
        description: "the Java client and the Spring starter in all combinations",
    },
    Part {
        name: "node",
        description: "the Node.js client in all combinations",
    },
    Part {
        name: "go",
        description: "the Go client in all combinations",
    },
    Part {
        name: "windows-library",
        description: "the unit tests and conformance suites under Wine",
    },
    Part {
        name: "windows-cli",
        description: "the CLI under Wine",
    },
    Part {
        name: "windows-clients",
        description: "the four clients under Wine",
    },
    Part {
        name: REST,
        description: "all other groups, with new seeds and on every store",
    },
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::groups;
    use crate::tree;
    use std::fs;

    #[test]
    fn every_part_has_a_group() {
        let groups = groups::all(&tree::root(), true, false).unwrap();

        for Part { name, .. } in PARTS {
            assert!(groups.iter().any(|group| group.part == name), "{name}");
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
