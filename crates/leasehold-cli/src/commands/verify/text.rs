//! The verdict as text that fits on one screen.

use super::checker::Property;
use super::report::{CheckResult, CheckView, HoldView, Verdict, Verification, ViolationView};
use crate::output::stderr::printable;
use crate::output::view::table;

/// The most checks for which a violation is shown.
const MAX_SHOWN_VIOLATIONS: usize = 2;

/// Returns the load, the checks, the first violations and the verdict.
pub fn render(report: &Verification) -> String {
    let checks: Vec<[String; 2]> = report.checks.iter().map(check_row).collect();
    let mut sections = vec![table(&summary_rows(report)), table(&checks)];

    let examples = report
        .checks
        .iter()
        .filter_map(|check| check.examples.first());
    for example in examples.take(MAX_SHOWN_VIOLATIONS) {
        sections.push(violation_text(example));
    }

    sections.push(verdict_line(report));
    sections.join("\n")
}

fn summary_rows(report: &Verification) -> Vec<[String; 2]> {
    let attempts = report.attempts;
    let losses = report.excused_losses;
    let mut rows = Vec::new();
    let mut add = |label: &str, text: String| rows.push([label.into(), printable(&text)]);

    add("store", report.store.clone());
    add(
        "load",
        format!(
            "{} processes with {} tasks each for {}, {} names, seed {}",
            report.processes,
            report.tasks,
            seconds(report.elapsed_ms),
            report.names,
            report.seed
        ),
    );
    add(
        "attempts",
        format!(
            "{} granted ({} renewed), {} busy, {} timed out, {} cancelled, {} failed",
            report.grants,
            report.renewed,
            attempts.busy,
            attempts.timed_out,
            attempts.cancelled,
            attempts.failed
        ),
    );
    add(
        "faults",
        format!(
            "{} killed, {} paused; leases that expired in a pause: {}",
            report.killed, report.paused, losses.paused
        ),
    );
    add(
        "witness",
        format!(
            "{} locks kept, {} lost",
            report.witnesses.kept, report.witnesses.lost
        ),
    );

    if report.host_stalled_ms > 0 {
        let time = seconds(report.host_stalled_ms);
        let text = format!(
            "the host was overloaded for {time}; excused losses: {}",
            losses.host
        );
        add("note", text);
    }
    if report.store_unavailable_ms > 0 || losses.store > 0 {
        let time = seconds(report.store_unavailable_ms);
        let lost = losses.store;
        let text = format!("the store was slow or unavailable for {time}; excused losses: {lost}");
        add("note", text);
    }
    for note in &report.notes {
        add("note", note.clone());
    }

    rows
}

fn check_row(check: &CheckView) -> [String; 2] {
    let property = match check.id {
        Property::Exclusion => "no lock has too many holders",
        Property::TokensPerLock => "the tokens of each lock increase",
        Property::UniqueTokens => "tokens are unique across locks",
        Property::TokensAcrossLocks => "tokens increase across locks",
        Property::NoLoss => "no healthy holder loses its lock",
        Property::FreeAtEnd => "every lock is free in the end",
    };

    let (result, detail) = match check.result {
        CheckResult::Ok => ("ok", String::new()),
        CheckResult::Violated => ("VIOLATED", format!(" (violations: {})", check.violations)),
        CheckResult::NotPromised => ("skipped", " (this store does not promise it)".into()),
        CheckResult::Unknown => ("unknown", String::new()),
    };
    [format!("{result:8}"), format!("{property}{detail}")]
}

fn violation_text(violation: &ViolationView) -> String {
    let heading = format!("{}\n", printable(&violation.message));
    if violation.holds.is_empty() {
        return heading;
    }

    let header = [
        "  LOCK",
        "KIND",
        "PID",
        "TOKEN",
        "REQUESTED",
        "FROM",
        "UNTIL",
        "END",
    ];
    let mut rows = vec![header.map(String::from)];
    rows.extend(violation.holds.iter().map(hold_row));
    heading + &table(&rows)
}

fn hold_row(hold: &HoldView) -> [String; 8] {
    // All names have the same prefix.
    let number = hold.lock.rsplit(':').next().unwrap_or_default();
    let time = |ms: f64| format!("{:.6}s", ms / 1_000.0);
    [
        format!("  {number}"),
        format!("{:?}", hold.kind).to_lowercase(),
        hold.pid.to_string(),
        hold.token.to_string(),
        time(hold.requested_ms),
        time(hold.from_ms),
        time(hold.until_ms),
        format!("{:?}", hold.ending).to_lowercase(),
    ]
}

fn verdict_line(report: &Verification) -> String {
    let grants = report.grants;
    match report.verdict {
        Verdict::Passed => format!("PASSED: no violation in {grants} grants\n"),
        Verdict::Violated => format!("VIOLATED: a guarantee did not hold in {grants} grants\n"),
        Verdict::Inconclusive => {
            let reason = report.inconclusive_because.as_deref().unwrap_or_default();
            format!("INCONCLUSIVE: {}\n", printable(reason))
        }
    }
}

fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1_000.0)
}
