//! Reads the output of a Rust test binary: which tests failed, why, and which ones hang.

use leasehold_testkit::{skip, tool};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The prefix of a fixture's panic message when its server did not start.
const STARTUP_FAILURE: &str = "server did not start: ";

/// Returns the names of the failed tests.
pub fn failures(lines: &[String]) -> Vec<&str> {
    let results = lines.iter().filter_map(|line| result_of(line));
    results
        .filter(|(_, result)| *result == "FAILED")
        .map(|(test, _)| test)
        .collect()
}

/// Returns the names of the ignored tests whose reason mentions `--long`.
pub fn long_only_tests(lines: &[String]) -> Vec<&str> {
    let is_long = |result: &str| result.starts_with("ignored, ") && result.contains("--long");
    let results = lines.iter().filter_map(|line| result_of(line));
    results
        .filter(|(_, result)| is_long(result))
        .map(|(test, _)| test)
        .collect()
}

/// Returns the name and the reason of each test that called [`skip::because`].
pub fn skips(lines: &[String]) -> Vec<(&str, &str)> {
    lines
        .iter()
        .filter_map(|line| line.split_once(skip::LINE_PREFIX)?.1.split_once(": "))
        .collect()
}

/// Returns true if `test` failed only because a fixture's server did not start. No other failure
/// may be retried: an assertion that fails even once has found a bug.
pub fn is_startup_failure(lines: &[String], test: &str) -> bool {
    let is_startup_panic = |pair: &[String]| {
        pair[0].contains("leasehold-testkit/") && pair[1].starts_with(STARTUP_FAILURE)
    };
    let mut panics = output_of(lines, test)
        .windows(2)
        .filter(|pair| is_panic(&pair[0]))
        .peekable();

    panics.peek().is_some() && panics.all(is_startup_panic)
}

/// Returns the ID of the tool that `test` asked for in vain, unless it had failed before.
pub fn missing_tool<'a>(lines: &'a [String], test: &str) -> Option<&'a str> {
    let mut before_panic = output_of(lines, test)
        .iter()
        .take_while(|line| !is_panic(line));
    before_panic.find_map(|line| line.strip_prefix(tool::MISSING_PREFIX))
}

/// Returns the output with the `skipped` tests shown as such. The harness reports them as failed.
pub fn show_as_skipped(lines: &[String], skipped: &[&str]) -> Vec<String> {
    if skipped.is_empty() {
        return lines.to_vec();
    }

    let mut shown = Vec::new();
    for line in lines.iter().take_while(|line| *line != "failures:") {
        shown.push(match result_of(line) {
            Some((test, _)) if skipped.contains(&test) => format!("test {test} ... skipped"),
            _ => line.clone(),
        });
    }
    for test in failures(lines)
        .into_iter()
        .filter(|test| !skipped.contains(test))
    {
        shown.extend(report_of(lines, test));
    }
    shown
}

/// Returns what a failed test has printed, under its heading.
pub fn report_of(lines: &[String], test: &str) -> Vec<String> {
    [&[heading(test)], output_of(lines, test)].concat()
}

/// Finds the tests of a running binary that take too long.
///
/// The harness warns of a test after one minute, but only if it runs tests on several threads.
#[derive(Debug, Default)]
pub struct Watchdog {
    /// The tests without a result, each with the time at which we saw its warning.
    slow: BTreeMap<String, Instant>,
}

impl Watchdog {
    /// How long a test may run.
    pub const TEST_TIMEOUT: Duration = Duration::from_mins(4);

    const WARNING_DELAY: Duration = Duration::from_mins(1);

    /// Reads the next lines of output. Returns the tests that have reached the timeout, each once.
    pub fn observe(&mut self, lines: &[String], now: Instant) -> Vec<String> {
        for line in lines {
            let warning = line.strip_suffix(" has been running for over 60 seconds");
            if let Some(test) = warning.and_then(|text| text.strip_prefix("test ")) {
                self.slow.insert(test.to_owned(), now);
            } else if let Some((test, _)) = result_of(line) {
                self.slow.remove(test);
            }
        }

        let is_overdue = |warned: Instant| now - warned + Self::WARNING_DELAY >= Self::TEST_TIMEOUT;
        let overdue = self.slow.iter().filter(|(_, warned)| is_overdue(**warned));
        let overdue: Vec<String> = overdue.map(|(test, _)| test.clone()).collect();
        self.slow.retain(|test, _| !overdue.contains(test));
        overdue
    }
}

/// Splits a line such as `test NAME ... ok` into the name and the result.
fn result_of(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("test ")?.split_once(" ... ")
}

/// Returns what a failed test has printed.
fn output_of<'a>(lines: &'a [String], test: &str) -> &'a [String] {
    let heading = heading(test);
    let Some(start) = lines.iter().position(|line| *line == heading) else {
        return &[];
    };

    let rest = &lines[start + 1..];
    let end = rest
        .iter()
        .position(|line| line.starts_with("---- ") || line == "failures:");
    &rest[..end.unwrap_or(rest.len())]
}

fn heading(test: &str) -> String {
    format!("---- {test} stdout ----")
}

fn is_panic(line: &str) -> bool {
    line.contains(" panicked at ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ASSERTION: &str = "thread 'a' panicked at tests/kinds.rs:1:1:\nassertion failed: n <= 3";

    fn lines(text: &str) -> Vec<String> {
        text.lines().map(String::from).collect()
    }

    /// Returns the output of a run in which `a` failed with `output`, and `b` with an assertion.
    fn failed_run(output: &str) -> Vec<String> {
        lines(&format!(
            "test a ... FAILED\ntest b ... FAILED\ntest c ... ok\nfailures:\n\
             ---- a stdout ----\n{output}\n---- b stdout ----\n{ASSERTION}\nfailures:\n    a\n    b"
        ))
    }

    #[test]
    fn test_is_retried_only_if_server_did_not_start() {
        let message = "server did not start: etcd";
        let fixture =
            format!("thread 'a' panicked at crates/leasehold-testkit/src/a.rs:\n{message}");
        let imitation = format!("thread 'a' panicked at tests/kinds.rs:1:1:\n{message}");
        let both = format!("{ASSERTION}\n{fixture}");

        assert!(is_startup_failure(&failed_run(&fixture), "a"));
        for output in [ASSERTION, &imitation, &both, "Error"] {
            assert!(!is_startup_failure(&failed_run(output), "a"), "{output}");
        }
    }

    #[test]
    fn missing_tool_does_not_hide_an_earlier_failure() {
        let stopped_first = failed_run(&format!("missing tool: Redis\n{ASSERTION}"));
        let failed_first = failed_run(&format!("{ASSERTION}\nmissing tool: Redis"));

        assert_eq!(missing_tool(&stopped_first, "a"), Some("Redis"));
        assert_eq!(missing_tool(&stopped_first, "b"), None);
        assert_eq!(missing_tool(&failed_first, "a"), None);
    }

    #[test]
    fn skipped_test_is_not_shown_as_failed() {
        let shown = show_as_skipped(&failed_run("missing tool: Redis"), &["a"]);

        let results = "test a ... skipped\ntest b ... FAILED\ntest c ... ok";
        assert_eq!(
            shown,
            lines(&format!("{results}\n---- b stdout ----\n{ASSERTION}"))
        );
    }

    #[test]
    fn skipped_and_long_only_tests_are_found() {
        let lines = lines(
            "test a::child ... ignored, the entry point of a child process\n\
             test a::soak ... ignored, run by `cargo xtask test --long`\n\
             test skipped: a::as_root: needs root",
        );

        assert_eq!(long_only_tests(&lines), ["a::soak"]);
        assert_eq!(skips(&lines), [("a::as_root", "needs root")]);
    }

    #[test]
    fn only_test_without_result_is_named_at_timeout() {
        let mut watchdog = Watchdog::default();
        let started = Instant::now();
        let mut observe_at =
            |seconds, text| watchdog.observe(&lines(text), started + Duration::from_secs(seconds));

        observe_at(60, "test hung has been running for over 60 seconds");
        observe_at(60, "test slow has been running for over 60 seconds");

        assert!(observe_at(239, "test slow ... ok").is_empty());
        assert_eq!(observe_at(240, "test other ... ok"), ["hung"]);
        assert!(observe_at(600, "").is_empty());
    }
}
