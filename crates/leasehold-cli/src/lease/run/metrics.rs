//! The metrics of one run, for `--metrics-file`.

use crate::lease::run::report::RunReport;
use crate::output::exit;
use crate::output::file::write_file;
use crate::output::metrics::{label, rendered};
use metrics::{describe_gauge, gauge};
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The program that collects the metrics may read them, even if the job has a strict umask.
const READABLE: u32 = 0o644;

/// Writes the metrics of one run to `file`, in one step, for the textfile collector of
/// `node_exporter`.
///
/// # Errors
/// Errors of the operating system.
pub fn write(report: &RunReport, file: &Path) -> io::Result<()> {
    write_file(file, of_run(report).as_bytes(), Some(READABLE))
}

fn of_run(report: &RunReport) -> String {
    let granted = report.granted_at.is_some();
    let lost = report.lost.is_some();
    let success = granted && !lost && report.exit_code == Some(exit::OK);
    let yes = |it: bool| if it { 1.0 } else { 0.0 };
    let seconds = |span: Option<Duration>| span.unwrap_or_default().as_secs_f64();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok();
    let all = [
        ("leasehold_run_granted", "1 if the last run was granted its lock", yes(granted)),
        (
            "leasehold_run_refused",
            "1 if others held the lock until the end of the last run's wait",
            yes(report.refused),
        ),
        ("leasehold_run_lost", "1 if the last run lost its lock", yes(lost)),
        (
            "leasehold_run_success",
            "1 if the last run was granted its lock, kept it, and its command exited 0",
            yes(success),
        ),
        (
            "leasehold_run_wait_seconds",
            "How long the last run waited for its lock",
            seconds(report.waited),
        ),
        ("leasehold_run_hold_seconds", "How long the last run held its lock", seconds(report.held)),
        (
            "leasehold_run_exit_code",
            "The exit code of the last run",
            report.exit_code.map_or(0.0, |code| i32::from(code).into()),
        ),
        ("leasehold_run_timestamp_seconds", "When the last run ended, since 1970", seconds(now)),
    ];
    rendered(|| {
        for (name, meaning, value) in all {
            describe_gauge!(name, meaning);
            gauge!(name, "name" => label(&report.name)).set(value);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_escaped_so_that_no_two_are_shown_alike() {
        let shown = |name: &str| {
            let text = of_run(&RunReport::begin(&[name.to_owned()]));
            text.lines().find(|line| line.starts_with("leasehold_run_lost{")).unwrap().to_owned()
        };
        assert_eq!(shown("nightly"), "leasehold_run_lost{name=\"nightly\"} 0");
        assert_eq!(shown("a\"b"), "leasehold_run_lost{name=\"a\\\"b\"} 0");
        assert_eq!(shown("a\\\"b"), "leasehold_run_lost{name=\"a\\\\\\\"b\"} 0");
        assert_eq!(shown("a\\\\b"), "leasehold_run_lost{name=\"a\\\\\\\\b\"} 0");
        assert_eq!(shown("a\nb"), "leasehold_run_lost{name=\"a\\nb\"} 0");
    }
}
