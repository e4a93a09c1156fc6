//! The metrics of one run, for `--metrics-file`.

use crate::lease::run::report::RunReport;
use crate::output::exit;
use crate::output::file::write_file;
use crate::output::metrics::{label, render_metrics, set_gauge};
use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// World-readable for the collector, even if the job has a strict umask.
const FILE_MODE: u32 = 0o644;

/// Atomically writes the run's metrics to `file`, for the textfile collector of `node_exporter`.
///
/// # Errors
/// Errors of the operating system.
pub fn write(report: &RunReport, file: &Path) -> io::Result<()> {
    write_file(file, format_metrics(report).as_bytes(), Some(FILE_MODE))
}

fn format_metrics(report: &RunReport) -> String {
    let granted = report.granted_at.is_some();
    let lost = report.lost.is_some();
    let success = granted && !lost && report.exit_code == Some(exit::OK);
    let flag = |is_set: bool| if is_set { 1.0 } else { 0.0 };

    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok();
    let [waited, held, now] =
        [report.waited, report.held, now].map(|time| time.unwrap_or_default().as_secs_f64());
    let code = report.exit_code.map_or(0.0, |code| i32::from(code).into());

    let name = [label("name", report.requested_name())];
    let set = |metric, help, value| set_gauge(metric, help, &name, value);
    render_metrics(|| {
        set(
            "leasehold_run_granted",
            "1 if the last run was granted its lock",
            flag(granted),
        );
        let help = "1 if others held the lock until the end of the last run's wait";
        set("leasehold_run_refused", help, flag(report.was_busy));

        set(
            "leasehold_run_lost",
            "1 if the last run lost its lock",
            flag(lost),
        );
        let help = "1 if the last run was granted its lock, kept it, and its command exited 0";
        set("leasehold_run_success", help, flag(success));

        set(
            "leasehold_run_wait_seconds",
            "How long the last run waited for its lock",
            waited,
        );
        set(
            "leasehold_run_hold_seconds",
            "How long the last run held its lock",
            held,
        );

        set(
            "leasehold_run_exit_code",
            "The exit code of the last run",
            code,
        );
        set(
            "leasehold_run_timestamp_seconds",
            "When the last run ended, since 1970",
            now,
        );
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_label_is_escaped_unambiguously() {
        let lost_line = |name: &str| {
            let text = format_metrics(&RunReport::new(&[name.to_owned()]));
            text.lines()
                .find(|line| line.starts_with("leasehold_run_lost{"))
                .unwrap()
                .to_owned()
        };

        assert_eq!(
            lost_line("nightly"),
            "leasehold_run_lost{name=\"nightly\"} 0"
        );
        assert_eq!(lost_line("a\"b"), "leasehold_run_lost{name=\"a\\\"b\"} 0");
        assert_eq!(
            lost_line("a\\\"b"),
            "leasehold_run_lost{name=\"a\\\\\\\"b\"} 0"
        );
        assert_eq!(
            lost_line("a\\\\b"),
            "leasehold_run_lost{name=\"a\\\\\\\\b\"} 0"
        );
        assert_eq!(lost_line("a\nb"), "leasehold_run_lost{name=\"a\\nb\"} 0");
    }
}
