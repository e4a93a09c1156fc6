//! Prints one line for each group that finishes.

use super::report::Row;
use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};

/// The progress of a run, which all lanes share.
pub struct Progress {
    groups_left: AtomicUsize,
    is_verbose: bool,
}

impl Progress {
    pub fn start(groups: usize, is_verbose: bool) -> Progress {
        println!("groups to run: {groups}");
        Progress {
            groups_left: AtomicUsize::new(groups),
            is_verbose,
        }
    }

    pub fn finish(&self, row: &Row) {
        // Keep running the tests even if stdout has been closed.
        let _ = self.write(&mut io::stdout().lock(), row);
    }

    fn write(&self, out: &mut impl Write, row: &Row) -> io::Result<()> {
        if self.is_verbose {
            writeln!(out, "\n=== {} ===\n{}", row.group, row.output.join("\n"))?;
        }

        // The line must not look like the report's last one, which scripts search for.
        let counts = row.counts;
        let verdict = if counts.failed > 0 {
            "FAILED"
        } else if counts.passed == 0 {
            "skipped"
        } else {
            "ok"
        };
        let tests = counts.passed + counts.failed + counts.skipped;
        let seconds = row.time.as_secs_f64();
        let left = self.groups_left.fetch_sub(1, Ordering::Relaxed) - 1;
        writeln!(
            out,
            "{verdict:8}{:26}{:>4} of {tests:<4} in {seconds:>4.0} s   groups left: {left}",
            row.group, counts.passed
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::report::Counts;

    fn passed_row() -> Row {
        Row {
            group: "units".into(),
            counts: Counts {
                passed: 7,
                ..Counts::default()
            },
            output: vec!["test a ... ok".into()],
            ..Row::default()
        }
    }

    fn printed(rows: &[Row], is_verbose: bool) -> Vec<String> {
        let progress = Progress::start(rows.len(), is_verbose);
        let mut out = Vec::new();
        for row in rows {
            progress.write(&mut out, row).unwrap();
        }

        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        String::from_utf8(out).unwrap().lines().map(words).collect()
    }

    #[test]
    fn each_group_gets_one_line_that_counts_the_rest() {
        let lines = printed(&[passed_row(), Row::failed("faults", &"crashed")], false);

        assert_eq!(
            lines,
            [
                "ok units 7 of 7 in 0 s groups left: 1",
                "FAILED faults 0 of 1 in 0 s groups left: 0"
            ]
        );
    }

    #[test]
    fn verbose_run_prints_output_of_passed_tests() {
        let lines = printed(&[passed_row()], true);

        assert!(lines.contains(&"test a ... ok".to_owned()), "{lines:?}");
    }
}
