//! Parses test results from each tool's output, and formats the final report.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// How many tests passed, failed and were skipped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub passed: u64,
    pub failed: u64,
    pub skipped: u64,
}

impl Counts {
    pub fn add(&mut self, other: Counts) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
    }

    /// Adds up the summary lines of all test binaries in the output of `cargo test`.
    pub fn from_cargo(lines: &[String]) -> Counts {
        let mut sum = Counts::default();
        for line in lines.iter().filter(|line| line.contains("test result: ")) {
            sum.add(Counts {
                passed: count_before(line, " passed"),
                failed: count_before(line, " failed"),
                skipped: 0,
            });
        }
        sum
    }

    /// Counts the tests in the output of Maven, `node --test`, `go test -v` or the conformance suite.
    pub fn from_client(lines: &[String]) -> Counts {
        let mut sum = Counts::default();
        for line in lines {
            let value = |label| {
                let rest = line.split_once(label).map_or("", |(_, rest)| rest);
                rest.split([',', ' '])
                    .next()
                    .and_then(|digits| digits.parse().ok())
                    .unwrap_or(0)
            };
            // Surefire's per-class lines have a time, and must not be counted twice.
            if line.contains("] Tests run: ") && !line.contains("Time elapsed") {
                let failed = value("Failures: ") + value("Errors: ");
                let skipped = value("Skipped: ");
                let passed = u64::saturating_sub(value("Tests run: "), failed + skipped);
                sum.add(Counts {
                    passed,
                    failed,
                    skipped,
                });
            } else if line.starts_with("# ") {
                let failed = value("# fail ") + value("# cancelled ");
                sum.add(Counts {
                    passed: value("# pass "),
                    failed,
                    skipped: value("# skipped "),
                });
            } else if line.starts_with("--- ") {
                let count_if = |verdict| u64::from(line.starts_with(verdict));
                sum.add(Counts {
                    passed: count_if("--- PASS"),
                    failed: count_if("--- FAIL"),
                    skipped: count_if("--- SKIP"),
                });
            } else if line.starts_with(|c: char| c.is_ascii_digit()) && line.contains(" passed, ") {
                // The conformance suite only skips features that a language lacks, such as `fork`.
                let passed = count_before(line, " passed");
                let failed = count_before(line, " failed");
                sum.add(Counts {
                    passed,
                    failed,
                    skipped: 0,
                });
            }
        }
        sum
    }

    /// Parses the summary line of pytest.
    pub fn from_pytest(lines: &[String]) -> Counts {
        let is_summary = |line: &&String| line.starts_with('=') && line.contains(" in ");
        lines
            .iter()
            .rev()
            .find(is_summary)
            .map_or(Counts::default(), |line| Counts {
                passed: count_before(line, " passed"),
                failed: count_before(line, " failed") + count_before(line, " error"),
                skipped: 0,
            })
    }
}

fn count_before(line: &str, label: &str) -> u64 {
    let count = line
        .split(label)
        .next()
        .and_then(|text| text.rsplit(' ').next());
    count.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// The result of one group.
#[derive(Clone, Debug, Default)]
pub struct Row {
    pub group: String,
    pub counts: Counts,
    pub time: Duration,
    /// The CPU time of its commands, and of the servers that they have stopped.
    pub cpu: Duration,
    /// The output of its commands.
    pub output: Vec<String>,
    /// The part of that output which belongs to failed tests.
    pub failure_output: Vec<String>,
    /// Messages about its failures and skips.
    pub notes: Vec<String>,
    /// The number of tests that were retried because their server did not start.
    pub retries: u64,
    /// The names of the tools that the group needs and the machine lacks.
    pub missing_tools: String,
}

impl Row {
    /// Returns the result of a group that could not run.
    pub fn failed(group: &str, reason: &dyn fmt::Display) -> Row {
        let counts = Counts {
            failed: 1,
            ..Counts::default()
        };
        let notes = vec![format!("{group}: {reason}")];
        Row {
            group: group.into(),
            counts,
            notes,
            ..Row::default()
        }
    }
}

/// The results of all groups.
#[derive(Debug, Default)]
pub struct Report {
    pub rows: Vec<Row>,
    pub time: Duration,
    /// The lines that say how to get the missing tools.
    pub remedy: Vec<String>,
}

impl Report {
    pub fn total(&self) -> Counts {
        let mut sum = Counts::default();
        self.rows.iter().for_each(|row| sum.add(row.counts));
        sum
    }

    fn write_failures(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for row in self
            .rows
            .iter()
            .filter(|row| !row.failure_output.is_empty())
        {
            let output = row.failure_output.join("\n");
            writeln!(f, "\n=== failures of {} ===\n{output}\n", row.group)?;
        }
        Ok(())
    }

    /// Lists the groups that lacked a tool, under the names of those tools.
    fn write_skipped_groups(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut by_tools: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for row in self.rows.iter().filter(|row| !row.missing_tools.is_empty()) {
            let part = if row.counts.passed > 0 {
                " (in part)"
            } else {
                ""
            };
            by_tools
                .entry(&row.missing_tools)
                .or_default()
                .push(format!("{}{part}", row.group));
        }
        if by_tools.is_empty() {
            return Ok(());
        }

        writeln!(f, "\nSkipped groups:")?;
        for (tools, groups) in by_tools {
            writeln!(f, "  without {tools}: {}", groups.join(", "))?;
        }
        for line in &self.remedy {
            writeln!(f, "{line}")?;
        }
        writeln!(f)
    }
}

/// Writes the table, the output of failed tests, the notes, the skipped groups, and a last line
/// that scripts can parse.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self
            .rows
            .iter()
            .map(|row| row.group.len())
            .max()
            .unwrap_or(0)
            .max("group".len());
        writeln!(
            f,
            "{:width$}  {:>7}  {:>7}  {:>7}  {:>8}  {:>11}",
            "group", "passed", "failed", "skipped", "seconds", "CPU seconds"
        )?;
        for Row {
            group,
            counts,
            time,
            cpu,
            ..
        } in &self.rows
        {
            let Counts {
                passed,
                failed,
                skipped,
            } = counts;
            writeln!(
                f,
                "{group:width$}  {passed:>7}  {failed:>7}  {skipped:>7}  {:>8.1}  {:>11.1}",
                time.as_secs_f64(),
                cpu.as_secs_f64()
            )?;
        }
        self.write_failures(f)?;
        for note in self.rows.iter().flat_map(|row| &row.notes) {
            writeln!(f, "{note}")?;
        }
        self.write_skipped_groups(f)?;

        let sum = self.total();
        let retries: u64 = self.rows.iter().map(|row| row.retries).sum();
        let cpu: Duration = self.rows.iter().map(|row| row.cpu).sum();
        writeln!(
            f,
            "{:.0} s after the build, {:.0} s of CPU time",
            self.time.as_secs_f64(),
            cpu.as_secs_f64()
        )?;
        write!(
            f,
            "{} passed, {} failed, {} skipped, ",
            sum.passed, sum.failed, sum.skipped
        )?;
        write!(f, "{retries} retried because a server did not start")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summaries_of_all_test_binaries_are_added_up() {
        let lines = [
            "running 3 tests",
            "test result: ok. 3 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.00s",
            "test a ... FAILED",
            "test result: FAILED. 12 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.00s",
        ];

        let lines = lines.map(String::from);
        let counts = Counts::from_cargo(&lines);
        assert_eq!(
            counts,
            Counts {
                passed: 15,
                failed: 2,
                skipped: 0
            }
        );
    }

    #[test]
    fn pytest_summary_is_parsed() {
        let counts = |line: &str| Counts::from_pytest(&["== FAILURES ==".into(), line.into()]);

        let mixed = "==== 2 failed, 12 passed, 3 skipped, 9 deselected, 1 error in 7.02s ====";
        assert_eq!(
            counts(mixed),
            Counts {
                passed: 12,
                failed: 3,
                skipped: 0
            }
        );
        assert_eq!(
            counts("== 1 passed in 0.01s =="),
            Counts {
                passed: 1,
                ..Counts::default()
            }
        );
        assert_eq!(counts("Killed"), Counts::default());
    }

    #[test]
    fn client_tool_summaries_are_parsed() {
        let counts = |text: &str| {
            let counts = Counts::from_client(&text.lines().map(String::from).collect::<Vec<_>>());
            [counts.passed, counts.failed, counts.skipped]
        };

        let class = "[INFO] Tests run: 2, Failures: 0, Errors: 0, Skipped: 0, Time elapsed: 1 s";
        let module = "[ERROR] Tests run: 10, Failures: 1, Errors: 2, Skipped: 3";
        assert_eq!(counts(&format!("{class}\n{module}")), [4, 3, 3]);
        assert_eq!(
            counts("# Subtest: a\n# tests 9\n# pass 6\n# fail 1\n# skipped 2"),
            [6, 1, 2]
        );
        assert_eq!(
            counts("--- PASS: TestA\n    --- PASS: TestA/b\n--- FAIL: TestB"),
            [1, 1, 0]
        );
        assert_eq!(counts("102 passed, 1 failed, 6 skipped"), [102, 1, 0]);
    }

    #[test]
    fn cpu_time_is_shown_per_group_and_in_total() {
        let row = |group: &str, seconds| Row {
            group: group.into(),
            cpu: Duration::from_secs(seconds),
            ..Row::default()
        };

        let text = Report {
            rows: vec![row("a", 2), row("b", 5)],
            ..Report::default()
        }
        .to_string();

        assert!(
            text.lines()
                .any(|line| line.starts_with("b ") && line.ends_with(" 5.0")),
            "{text}"
        );
        assert!(text.contains(", 7 s of CPU time"), "{text}");
    }

    #[test]
    fn skipped_groups_are_listed_before_their_remedy() {
        let row = |group: &str, passed, tools: &str| Row {
            group: group.into(),
            counts: Counts {
                passed,
                ..Counts::default()
            },
            missing_tools: tools.into(),
            ..Row::default()
        };
        let rows = vec![row("a", 0, "Redis"), row("b", 3, "Redis"), row("c", 1, "")];

        let text = Report {
            rows,
            remedy: vec!["Run this.".into()],
            ..Report::default()
        }
        .to_string();

        assert!(
            text.contains("Skipped groups:\n  without Redis: a, b (in part)\nRun this.\n"),
            "{text}"
        );
    }

    #[test]
    fn report_has_output_of_failed_tests_only() {
        let row = Row {
            output: vec!["test a ... ok".into(), "b: 1 != 2".into()],
            failure_output: vec!["b: 1 != 2".into()],
            ..Row::failed("units", &"b failed")
        };

        let text = Report {
            rows: vec![row],
            ..Report::default()
        }
        .to_string();

        assert!(text.contains("=== failures of units ===\nb: 1 != 2\n"));
        assert!(!text.contains("test a"), "{text}");
    }

    #[test]
    fn last_line_counts_results_and_retries() {
        let counts = Counts {
            passed: 4,
            failed: 0,
            skipped: 3,
        };
        let units = Row {
            group: "units".into(),
            counts,
            retries: 2,
            ..Row::default()
        };
        let report = Report {
            rows: vec![units, Row::failed("faults", &"left 7")],
            ..Report::default()
        };

        let text = report.to_string();
        assert_eq!(
            text.lines().last(),
            Some("4 passed, 1 failed, 3 skipped, 2 retried because a server did not start")
        );
        assert!(text.contains("faults: left 7"));
    }
}
