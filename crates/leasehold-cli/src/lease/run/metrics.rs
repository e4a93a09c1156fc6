//! The metrics of one run, for `--metrics-file`.

use crate::lease::run::report::RunReport;
use crate::output::exit;
use crate::output::file::write_file;
use crate::output::metrics::{label, rendered, set_gauge};
use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// World-readable for the collector, even if the job has a strict umask.
const READABLE: u32 = 0o644;

/// Atomically writes the run's metrics to `file`, for the textfile collector of `node_exporter`.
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
    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok();
    let [waited, held, now] =
        [report.waited, report.held, now].map(|span| span.unwrap_or_default().as_secs_f64());
    let code = report.exit_code.map_or(0.0, |code| i32::from(code).into());
    let name = [label("name", &report.name)];
    let set = |metric, meaning, value| set_gauge(metric, meaning, &name, value);
    rendered(|| {
        set("leasehold_run_granted", "1 if the last run was granted its lock", yes(granted));
        let meaning = "1 if others held the lock until the end of the last run's wait";
        set("leasehold_run_refused", meaning, yes(report.refused));
        set("leasehold_run_lost", "1 if the last run lost its lock", yes(lost));
        let meaning = "1 if the last run was granted its lock, kept it, and its command exited 0";
        set("leasehold_run_success", meaning, yes(success));
        set("leasehold_run_wait_seconds", "How long the last run waited for its lock", waited);
        set("leasehold_run_hold_seconds", "How long the last run held its lock", held);
        set("leasehold_run_exit_code", "The exit code of the last run", code);
        set("leasehold_run_timestamp_seconds", "When the last run ended, since 1970", now);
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
