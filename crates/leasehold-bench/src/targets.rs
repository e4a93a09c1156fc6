//! The project's performance targets, and their table.

use crate::table;

/// One target, and whether the run met it.
#[derive(Clone, Debug)]
pub struct Check {
    pub name: String,
    pub target: String,
    pub actual: String,
    pub passed: bool,
}

impl Check {
    pub fn new(name: String, target: String, actual: String, passed: bool) -> Check {
        Check {
            name,
            target,
            actual,
            passed,
        }
    }
}

/// Renders the table of all checks.
pub fn render(checks: &[Check]) -> String {
    let mut rows = vec![
        ["check", "target", "measured", "result"]
            .map(str::to_owned)
            .to_vec(),
    ];
    let verdict = |check: &Check| if check.passed { "PASS" } else { "MISS" };
    rows.extend(checks.iter().map(|check| {
        vec![
            check.name.clone(),
            check.target.clone(),
            check.actual.clone(),
            verdict(check).to_owned(),
        ]
    }));
    table::render(&rows)
}
