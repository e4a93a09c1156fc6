//! Picks the output of the failed tests from that of pytest, Maven, Node.js or Go.

use crate::processes::Outcome;

/// How much is shown of a command that names no failed test, as after an error in its build.
const MAX_TAIL_LINES: usize = 60;

/// Returns what a failed command has printed about its failures.
pub fn excerpt(outcome: &Outcome) -> Vec<String> {
    let stdout = &outcome.stdout;
    let found = [
        sections(stdout, starts_report, |_| false),
        sections(stdout, starts_maven_error, is_maven_progress),
        sections(stdout, starts_tap_failure, |line| line.trim() == "..."),
        sections(stdout, |line| line.contains(": FAILED: "), |_| true),
        go_failures(stdout),
    ]
    .concat();

    // A crash or a data race is reported on stderr, whichever test it belongs to.
    let stderr = tail(&outcome.stderr);
    if found.is_empty() {
        return [tail(stdout), stderr].concat();
    }
    [&found, stderr].concat()
}

/// Returns the last lines, as many as a person will read.
pub fn tail(lines: &[String]) -> &[String] {
    &lines[lines.len().saturating_sub(MAX_TAIL_LINES)..]
}

/// Returns each line that `starts` a section, and those after it, up to one that `ends` it.
fn sections(lines: &[String], starts: fn(&str) -> bool, ends: fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    let mut is_inside = false;
    for line in lines {
        is_inside = starts(line) || (is_inside && !ends(line));
        if is_inside {
            found.push(line.clone());
        }
    }
    found
}

/// pytest and Rust's harness report all failures after the last test.
fn starts_report(line: &str) -> bool {
    line.contains("= FAILURES =") || line.contains("= ERRORS =") || line == "failures:"
}

fn starts_maven_error(line: &str) -> bool {
    line.starts_with("[ERROR]")
}

fn is_maven_progress(line: &str) -> bool {
    line.starts_with("[INFO]") || line.starts_with("[WARNING]")
}

fn starts_tap_failure(line: &str) -> bool {
    line.trim_start().starts_with("not ok ")
}

/// `go test -v` interleaves parallel tests, and names the test whenever another one prints.
fn go_failures(lines: &[String]) -> Vec<String> {
    let failed: Vec<&str> = lines
        .iter()
        .filter_map(|line| line.trim_start().strip_prefix("--- FAIL: "))
        .filter_map(|rest| rest.split(' ').next())
        .collect();

    let mut found = Vec::new();
    let mut is_failed_test = false;
    for line in lines {
        let words: Vec<&str> = line.split_whitespace().take(3).collect();
        match words[..] {
            ["===", _, test] => {
                is_failed_test = failed.contains(&test);
                continue;
            }
            ["---", "PASS:" | "SKIP:", _] | ["PASS" | "ok", ..] => is_failed_test = false,
            ["---", "FAIL:", _] => is_failed_test = true,
            ["panic:", ..] if line.starts_with("panic: ") => is_failed_test = true,
            _ => {}
        }

        if is_failed_test {
            found.push(line.clone());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excerpt_of(stdout: &str, stderr: &str) -> String {
        let lines = |text: &str| text.lines().map(String::from).collect();
        let outcome = Outcome {
            status: None,
            stdout: lines(stdout),
            stderr: lines(stderr),
        };
        excerpt(&outcome).join("\n")
    }

    #[test]
    fn only_failed_tests_are_shown() {
        let outputs = [
            ("a.py .F\n", "== FAILURES ==\nE  1 != 2", ""),
            (
                "[INFO] Running A\nlog\n",
                "[ERROR] B.b <<< FAILURE!\n\tat B.java:1",
                "\n[INFO] Running C\nlog",
            ),
            (
                "ok 1 - a\n",
                "not ok 2 - b\n  ---\n  error: 1 != 2",
                "\n  ...\nok 3 - c",
            ),
            ("rule 1 a: ok\n", "rule 1 b: FAILED: lost", "\nrule 2 c: ok"),
            (
                "=== RUN   TestA\n    a_test.go:1: log\n=== NAME  TestB\n",
                "    b_test.go:1: 1 != 2\n--- FAIL: TestB (0.1s)",
                "\n--- PASS: TestA (0.2s)\n=== RUN   TestC\n    c_test.go:1: log",
            ),
        ];

        for (before, failure, after) in outputs {
            assert_eq!(
                excerpt_of(&format!("{before}{failure}{after}"), ""),
                failure
            );
        }
    }

    #[test]
    fn command_without_failed_test_shows_its_last_lines() {
        let stdout = format!("first\n{}", "more\n".repeat(MAX_TAIL_LINES));

        let shown = excerpt_of(&stdout, "cannot find module");

        assert!(shown.starts_with("more") && shown.ends_with("more\ncannot find module"));
    }
}
