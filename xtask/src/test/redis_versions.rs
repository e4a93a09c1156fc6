//! Repeats the *Redis modules* on other versions of the server.
//!
//! A Redis module is a module of Rust tests that uses Redis, and no other store. Its row need not say
//! so. `--long` runs all its tests on every version.

use super::group::{Group, Kind};
use super::selection::Selection;
use crate::tools::Tool;

/// The oldest supported Redis, and the newest Redis and Valkey, with the names of their groups.
const SERVERS: [(&str, Tool); 3] = [
    ("redis-6.0", Tool::Redis6),
    ("redis-8", Tool::Redis8),
    ("valkey-9", Tool::Valkey9),
];

/// The tools that a Redis module may use.
const TOOLS: [Tool; 2] = [Tool::Redis, Tool::Lua];

const PART: &str = "redis-versions";

/// The installed Redis runs these by default.
const SLOW_SUITES: [&str; 2] = [
    "conformance::redis::exclusion::never_two",
    "conformance::redis::names::strange_names_are",
];

/// What the row of a Redis module says about the versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RedisVersions {
    excluded: &'static [Tool],
    version_specific: &'static [&'static str],
    since_redis_7: &'static [&'static str],
}

impl Group {
    /// For a module whose subject is not the server, but which needs some store.
    pub(super) fn on_installed_redis_only(self) -> Group {
        self.not_on(&[Tool::Redis6, Tool::Redis8, Tool::Valkey9])
    }

    pub(super) fn not_on(mut self, servers: &'static [Tool]) -> Group {
        self.redis_versions.excluded = servers;
        self
    }

    /// Runs the tests whose names contain one of these strings on every version by default too.
    pub(super) fn version_specific(mut self, tests: &'static [&'static str]) -> Group {
        self.redis_versions.version_specific = tests;
        self
    }

    /// Leaves out the tests whose names contain one of these strings on Redis 6.0.
    pub(super) fn since_redis_7(mut self, tests: &'static [&'static str]) -> Group {
        self.redis_versions.since_redis_7 = tests;
        self
    }

    fn is_redis_module(&self) -> bool {
        let tools = self.needs.tools();
        tools.contains(&Tool::Redis) && tools.iter().all(|tool| TOOLS.contains(tool))
    }

    /// Returns the group that repeats this one on `server`, if there is one.
    fn repeat_on(&self, version: &str, server: Tool, long: bool) -> Option<Group> {
        let Kind::Rust(selection) = &self.kind else {
            return None;
        };
        let row = &self.redis_versions;
        if !self.is_redis_module() || row.excluded.contains(&server) {
            return None;
        }

        let mut selection = selection.clone();
        if !long && !row.version_specific.is_empty() {
            selection = selection.only(row.version_specific);
        }
        if server == Tool::Redis6 {
            selection = selection.without(row.since_redis_7);
        }

        let mut repeat = self.clone().requires(&[server]).in_part(PART);
        repeat.name = format!("{version}/{}", self.name);
        repeat.kind = Kind::Rust(selection);
        repeat.is_long_only |= row.version_specific.is_empty();
        Some(repeat)
    }
}

/// Returns the groups that repeat the Redis modules among `groups`, and the conformance suites.
pub fn repeats(groups: &[Group], long: bool) -> Vec<Group> {
    let mut repeats = Vec::new();
    for (version, server) in SERVERS {
        let repeat = |group: &Group| group.repeat_on(version, server, long);
        repeats.extend(groups.iter().filter_map(repeat));

        let suites = Kind::Rust(Selection::of(&["conformance"]).only(&["redis::"]));
        repeats.push(
            Group::new(&format!("{version}/conformance"), suites)
                .requires(&[server])
                .in_part(PART)
                .combinations(&SLOW_SUITES),
        );
    }
    repeats
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::group_table::module;
    use crate::test::selection::INTEGRATION;

    /// Returns the groups that run `test`.
    fn runs(row: &Group, long: bool, test: &str) -> Vec<String> {
        let mut groups = repeats(std::slice::from_ref(row), long);
        groups.retain(|group| {
            matches!(&group.kind, Kind::Rust(tests) if tests.selects(Some(INTEGRATION), test))
                && (long || !group.is_long_only)
        });
        groups.into_iter().map(|group| group.name).collect()
    }

    #[test]
    fn redis_module_runs_on_every_version_without_saying_so() {
        let row = module("a").uses(&[Tool::Redis]);

        let groups = runs(&row, true, "a::new::test");

        assert_eq!(groups, ["redis-6.0/a", "redis-8/a", "valkey-9/a"]);
    }

    #[test]
    fn default_run_repeats_only_version_specific_tests() {
        let row = module("a").uses(&[Tool::Redis]).version_specific(&["acl_"]);

        assert_eq!(runs(&row, false, "a::acl_works").len(), 3);
        assert_eq!(runs(&row, false, "a::other").len(), 0);
        assert_eq!(runs(&row, true, "a::other").len(), 3);
    }

    #[test]
    fn row_can_exclude_versions_and_tests() {
        let row = module("a").uses(&[Tool::Redis]);

        for (row, count) in [
            (row.clone().since_redis_7(&["cluster"]), 2),
            (row.clone().on_installed_redis_only(), 0),
            (row.uses(&[Tool::Postgres]), 0),
        ] {
            assert_eq!(runs(&row, true, "a::cluster").len(), count);
        }
    }
}
