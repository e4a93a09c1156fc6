//! Parses test results from each tool's output, and formats the final report.

use leasehold_testkit::skip;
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
                rest.split([',', ' ']).next().and_then(|digits| digits.parse().ok()).unwrap_or(0)
            };
            // Surefire's per-class lines have a time, and must not be counted twice.
            if line.contains("] Tests run: ") && !line.contains("Time elapsed") {
                let (failed, skipped) =
                    (value("Failures: ") + value("Errors: "), value("Skipped: "));
                let passed = u64::saturating_sub(value("Tests run: "), failed + skipped);
                sum.add(Counts { passed, failed, skipped });
            } else if line.starts_with("# ") {
                let failed = value("# fail ") + value("# cancelled ");
                sum.add(Counts { passed: value("# pass "), failed, skipped: value("# skipped ") });
            } else if line.starts_with("--- ") {
                let count_if = |verdict| u64::from(line.starts_with(verdict));
                sum.add(Counts {
                    passed: count_if("--- PASS"),
                    failed: count_if("--- FAIL"),
                    skipped: count_if("--- SKIP"),
                });
            } else if line.starts_with(|c: char| c.is_ascii_digit()) && line.contains(" passed, ") {
                // The conformance suite only skips features that a language lacks, such as `fork`.
                let (passed, failed) =
                    (count_before(line, " passed"), count_before(line, " failed"));
                sum.add(Counts { passed, failed, skipped: 0 });
            }
        }
        sum
    }

    /// Parses the summary line of pytest.
    pub fn from_pytest(lines: &[String]) -> Counts {
        let is_summary = |line: &&String| line.starts_with('=') && line.contains(" in ");
        lines.iter().rev().find(is_summary).map_or(Counts::default(), |line| Counts {
            passed: count_before(line, " passed"),
            failed: count_before(line, " failed") + count_before(line, " error"),
            skipped: 0,
        })
    }
}

/// Returns the names of the failed tests in the output of `cargo test`.
pub fn failures(lines: &[String]) -> Vec<&str> {
    let is_failure = |line: &String| line.starts_with("test ") && line.ends_with(" ... FAILED");
    lines
        .iter()
        .filter(|line| is_failure(line))
        .map(|line| &line["test ".len()..line.len() - " ... FAILED".len()])
        .collect()
}

/// Returns the names of the ignored tests whose reason mentions `--long`.
pub fn long_only_tests(lines: &[String]) -> Vec<&str> {
    let ignored = lines.iter().filter_map(|line| line.split_once(" ... ignored, "));
    let long = ignored.filter(|(_, reason)| reason.contains("--long"));
    long.filter_map(|(test, _)| test.strip_prefix("test ")).collect()
}

/// Returns the name and the reason of each test that called [`skip::because`].
pub fn skips(lines: &[String]) -> Vec<(&str, &str)> {
    lines.iter().filter_map(|line| line.split_once(skip::LINE_PREFIX)?.1.split_once(": ")).collect()
}

/// The prefix of a fixture's panic message when its server did not start.
const STARTUP_FAILURE: &str = "server did not start: ";

/// Returns true if `test` failed only because a fixture's server did not start. No other failure
/// may be retried: an assertion that fails even once has found a bug.
pub fn is_startup_failure(lines: &[String], test: &str) -> bool {
    let heading = format!("---- {test} stdout ----");
    let is_end = |line: &&String| line.starts_with("---- ") || *line == "failures:";
    let is_fixture = |panic: &str| panic.contains("leasehold-testkit/");
    let only_startup_failed = |start: usize| {
        let output: Vec<&String> = lines[start + 1..].iter().take_while(|it| !is_end(it)).collect();
        let mut panics =
            output.windows(2).filter(|pair| pair[0].contains(" panicked at ")).peekable();
        panics.peek().is_some()
            && panics.all(|pair| is_fixture(pair[0]) && pair[1].starts_with(STARTUP_FAILURE))
    };
    // Tests in different binaries may have the same name.
    let starts: Vec<usize> = (0..lines.len()).filter(|i| lines[*i] == heading).collect();
    let failed = failures(lines).iter().filter(|name| **name == test).count();
    starts.len() == failed && starts.into_iter().all(only_startup_failed)
}

fn count_before(line: &str, label: &str) -> u64 {
    let count = line.split(label).next().and_then(|text| text.rsplit(' ').next());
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
    /// Messages about its failures and skips.
    pub notes: Vec<String>,
    /// The number of tests that were retried because their server did not start.
    pub retries: u64,
}

impl Row {
    /// Returns the result of a group that could not run.
    pub fn failed(group: &str, reason: &dyn fmt::Display) -> Row {
        let (counts, notes) =
            (Counts { failed: 1, ..Counts::default() }, vec![format!("{group}: {reason}")]);
        Row { group: group.into(), counts, notes, ..Row::default() }
    }
}

/// The results of all groups.
#[derive(Debug)]
pub struct Report {
    pub rows: Vec<Row>,
    pub time: Duration,
}

impl Report {
    pub fn total(&self) -> Counts {
        let mut sum = Counts::default();
        self.rows.iter().for_each(|row| sum.add(row.counts));
        sum
    }
}

/// Writes the table, the notes, and a last line that scripts can parse.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width =
            self.rows.iter().map(|row| row.group.len()).max().unwrap_or(0).max("group".len());
        writeln!(
            f,
            "{:width$}  {:>7}  {:>7}  {:>7}  {:>8}  {:>11}",
            "group", "passed", "failed", "skipped", "seconds", "CPU seconds"
        )?;
        for Row { group, counts, time, cpu, .. } in &self.rows {
            let Counts { passed, failed, skipped } = counts;
            writeln!(
                f,
                "{group:width$}  {passed:>7}  {failed:>7}  {skipped:>7}  {:>8.1}  {:>11.1}",
                time.as_secs_f64(),
                cpu.as_secs_f64()
            )?;
        }
        for note in self.rows.iter().flat_map(|row| &row.notes) {
            writeln!(f, "{note}")?;
        }
        let sum = self.total();
        let retries: u64 = self.rows.iter().map(|row| row.retries).sum();
        let cpu: Duration = self.rows.iter().map(|row| row.cpu).sum();
        writeln!(
            f,
            "{:.0} s after the build, {:.0} s of CPU time",
            self.time.as_secs_f64(),
            cpu.as_secs_f64()
        )?;
        write!(f, "{} passed, {} failed, {} skipped, ", sum.passed, sum.failed, sum.skipped)?;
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
        assert_eq!(counts, Counts { passed: 15, failed: 2, skipped: 0 });
        assert_eq!(failures(&lines), ["a"]);
    }

    #[test]
    fn test_is_retried_only_if_server_did_not_start() {
        let fixture = "thread 'a' panicked at crates/leasehold-testkit/src/process.rs:1:1:\nserver did not start: etcd";
        let assertion = "thread 'a' panicked at tests/kinds.rs:1:1:\nassertion failed: held <= 3";
        let imitation = "thread 'a' panicked at tests/kinds.rs:1:1:\nserver did not start: etcd";
        let is_retried = |outputs: &[&str]| {
            let section = |output| format!("test a ... FAILED\n---- a stdout ----\n{output}\n");
            let text: String = outputs.iter().map(section).collect();
            let text = format!("{text}---- b stdout ----\n{assertion}\nfailures:");
            is_startup_failure(&text.lines().map(String::from).collect::<Vec<_>>(), "a")
        };

        assert!(is_retried(&[fixture]));
        let both = format!("{assertion}\n{fixture}");
        for outputs in [&[assertion][..], &[imitation], &[&both], &[fixture, assertion], &["Error"]]
        {
            assert!(!is_retried(outputs), "{outputs:?}");
        }
    }

    #[test]
    fn pytest_summary_is_parsed() {
        let counts = |line: &str| Counts::from_pytest(&["== FAILURES ==".into(), line.into()]);

        let mixed = "==== 2 failed, 12 passed, 3 skipped, 9 deselected, 1 error in 7.02s ====";
        assert_eq!(counts(mixed), Counts { passed: 12, failed: 3, skipped: 0 });
        assert_eq!(counts("== 1 passed in 0.01s =="), Counts { passed: 1, ..Counts::default() });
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
        assert_eq!(counts("# Subtest: a\n# tests 9\n# pass 6\n# fail 1\n# skipped 2"), [6, 1, 2]);
        assert_eq!(counts("--- PASS: TestA\n    --- PASS: TestA/b\n--- FAIL: TestB"), [1, 1, 0]);
        assert_eq!(counts("102 passed, 1 failed, 6 skipped"), [102, 1, 0]);
    }

    #[test]
    fn skipped_and_long_only_tests_are_found() {
        let lines = [
            "test a::child ... ignored, the entry point of a child process",
            "test a::soak ... ignored, run by `cargo xtask test --long`",
            "test skipped: a::as_root: needs root",
        ];

        let lines = lines.map(String::from);
        assert_eq!(long_only_tests(&lines), ["a::soak"]);
        assert_eq!(skips(&lines), [("a::as_root", "needs root")]);
    }

    #[test]
    fn cpu_time_is_shown_per_group_and_in_total() {
        let row = |group: &str, seconds| Row {
            group: group.into(),
            cpu: Duration::from_secs(seconds),
            ..Row::default()
        };

        let text =
            Report { rows: vec![row("a", 2), row("b", 5)], time: Duration::ZERO }.to_string();

        assert!(
            text.lines().any(|line| line.starts_with("b ") && line.ends_with(" 5.0")),
            "{text}"
        );
        assert!(text.contains(", 7 s of CPU time"), "{text}");
    }

    #[test]
    fn last_line_counts_results_and_retries() {
        let counts = Counts { passed: 4, failed: 0, skipped: 3 };
        let units = Row { group: "units".into(), counts, retries: 2, ..Row::default() };
        let report =
            Report { rows: vec![units, Row::failed("faults", &"left 7")], time: Duration::ZERO };

        let text = report.to_string();
        assert_eq!(
            text.lines().last(),
            Some("4 passed, 1 failed, 3 skipped, 2 retried because a server did not start")
        );
        assert!(text.contains("faults: left 7"));
    }
}
