//! Selects the Rust tests of a group.

/// The target of each crate's integration tests.
pub const INTEGRATION: &str = "integration";

/// A filter over the tests of the test binaries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The name of the binaries' target under `tests/`, or `None` for unit tests.
    pub target: Option<&'static str>,
    /// An empty list selects all modules.
    pub modules: Vec<String>,
    /// Unless this is empty, a test's name within its module must contain one of these strings.
    pub only: &'static [&'static str],
    /// It must contain none of these.
    pub skip: Vec<&'static str>,
}

impl Selection {
    /// Selects these modules of the integration tests.
    pub fn of(modules: &[&str]) -> Selection {
        Selection {
            target: Some(INTEGRATION),
            modules: modules.iter().map(|module| module.to_string()).collect(),
            ..Selection::default()
        }
    }

    pub fn only(self, only: &'static [&'static str]) -> Selection {
        Selection { only, ..self }
    }

    pub fn without(mut self, skip: &[&'static str]) -> Selection {
        self.skip.extend(skip);
        self
    }

    /// Returns true if the test with this full name is selected. The filters of `cargo test`
    /// cannot distinguish the module `redis` from `conformance::redis`.
    pub fn selects(&self, target: Option<&str>, test: &str) -> bool {
        let is_in_module = |module: &String| {
            name_within(module, test).is_some_and(|name| {
                let has_any = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
                (self.only.is_empty() || has_any(self.only)) && !has_any(&self.skip)
            })
        };
        target == self.target && (self.modules.is_empty() || self.modules.iter().any(is_in_module))
    }

    /// Returns the first of its modules and filters that matches none of these full names.
    pub fn unmatched_name(&self, tests: &[&str]) -> Option<&str> {
        let mut names = Vec::new();
        for module in &self.modules {
            let count = names.len();
            names.extend(tests.iter().filter_map(|test| name_within(module, test)));
            if names.len() == count {
                return Some(module);
            }
        }

        let mut filters = self.only.iter().chain(&self.skip).copied();
        filters.find(|part| !names.iter().any(|name| name.contains(part)))
    }
}

fn name_within<'t>(module: &str, test: &'t str) -> Option<&'t str> {
    test.strip_prefix(module)?.strip_prefix("::")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_distinguishes_similar_module_names() {
        let redis = Selection::of(&["redis"]).without(&["cluster"]);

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

    #[test]
    fn each_module_and_filter_must_match_a_test() {
        let tests = ["a::first", "a::second", "b::third"];

        for (selection, unmatched) in [
            (
                Selection::of(&["a"]).only(&["first"]).without(&["second"]),
                None,
            ),
            (Selection::of(&["a", "c"]), Some("c")),
            (
                Selection::of(&["a"]).only(&["first", "third"]),
                Some("third"),
            ),
            (Selection::of(&["a"]).without(&["third"]), Some("third")),
        ] {
            assert_eq!(selection.unmatched_name(&tests), unmatched);
        }
    }
}
