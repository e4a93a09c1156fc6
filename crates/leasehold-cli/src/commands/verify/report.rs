//! The verdict on a run, in the stable format of `--json`.

use super::checker::{ExcusedLosses, Property, Violation, judge};
use super::history::{FinalState, Hold, HoldEnding, HoldKind};
use super::messages::AttemptCounts;
use super::plan::Plan;
use super::supervisor::RunRecord;
use crate::output::exit::{self, Code};
use crate::output::view::millis;
use leasehold::url::Scheme;
use serde::Serialize;
use std::collections::BTreeMap;

/// The most violations that are described for each check.
const MAX_EXAMPLES: usize = 20;

const PROPERTIES: [Property; 6] = [
    Property::Exclusion,
    Property::TokensPerLock,
    Property::UniqueTokens,
    Property::TokensAcrossLocks,
    Property::NoLoss,
    Property::FreeAtEnd,
];

/// The result of `verify`.
#[derive(Debug, Serialize)]
pub struct Verification {
    pub verdict: Verdict,
    pub inconclusive_because: Option<String>,
    pub store: String,
    pub prefix: String,
    pub names: u64,
    pub seed: u64,
    pub processes: u32,
    pub tasks: u32,
    pub rate: u32,
    pub ttl_ms: u64,
    pub elapsed_ms: u64,
    pub grants: usize,
    pub min_grants: usize,
    pub grants_by_kind: BTreeMap<HoldKind, u64>,
    pub renewed: usize,
    pub attempts: AttemptCounts,
    pub killed: u32,
    pub paused: u32,
    pub host_stalled_ms: u64,
    pub store_unavailable_ms: u64,
    pub excused_losses: ExcusedLosses,
    pub witnesses: WitnessCounts,
    pub notes: Vec<String>,
    pub checks: Vec<CheckView>,
}

/// What became of the witness locks.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct WitnessCounts {
    pub ttl_ms: u64,
    pub kept: u64,
    pub lost: usize,
    pub expired: u64,
}

/// What a run has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Passed,
    Violated,
    Inconclusive,
}

/// What a run has shown about one property.
#[derive(Debug, Serialize)]
pub struct CheckView {
    pub id: Property,
    pub result: CheckResult,
    pub violations: usize,
    /// The earliest violations.
    pub examples: Vec<ViolationView>,
}

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckResult {
    Ok,
    Violated,
    NotPromised,
    Unknown,
}

/// A violation, with the holds that are involved.
#[derive(Debug, Serialize)]
pub struct ViolationView {
    pub message: String,
    pub holds: Vec<HoldView>,
}

/// A hold, with times since the start of the load.
#[derive(Debug, Serialize)]
pub struct HoldView {
    pub lock: String,
    pub kind: HoldKind,
    pub pid: u32,
    pub token: u64,
    pub requested_ms: f64,
    pub from_ms: f64,
    pub until_ms: f64,
    pub ending: HoldEnding,
}

impl Verification {
    /// Judges a run.
    pub fn new(plan: &Plan, run: &RunRecord) -> Verification {
        let holds = &run.history.holds;
        let mut judgement = judge(&run.history, plan.promises());
        let violations = &mut judgement.violations;
        violations.sort_by_key(|violation| violation.holds.last().map(|hold| hold.from_ns));

        let (verdict, inconclusive_because) = match missing_evidence(plan, run) {
            _ if !violations.is_empty() => (Verdict::Violated, None),
            Some(reason) => (Verdict::Inconclusive, Some(reason)),
            None => (Verdict::Passed, None),
        };
        let checks = PROPERTIES.map(|property| CheckView::new(property, violations, plan, run));

        let mut grants_by_kind = BTreeMap::new();
        for hold in holds {
            *grants_by_kind.entry(hold.kind).or_default() += 1;
        }

        Verification {
            verdict,
            inconclusive_because,
            store: format!("{:?}", plan.store),
            prefix: plan.prefix.clone(),
            names: run.names,
            seed: plan.seed,
            processes: plan.load.processes,
            tasks: plan.load.tasks,
            rate: plan.load.rate,
            ttl_ms: millis(plan.load.ttl),
            elapsed_ms: millis(run.elapsed),
            grants: holds.len(),
            min_grants: plan.load.min_grants,
            grants_by_kind,
            renewed: holds.iter().filter(|hold| hold.is_renewed).count(),
            attempts: run.attempts,
            killed: run.killed,
            paused: run.paused,
            host_stalled_ms: judgement.host_stalled_ns / 1_000_000,
            store_unavailable_ms: judgement.store_unavailable_ns / 1_000_000,
            excused_losses: judgement.excused_losses,
            witnesses: WitnessCounts {
                ttl_ms: millis(plan.witness_ttl),
                kept: run.history.witnesses.kept,
                lost: run.history.witnesses.lost.len(),
                expired: run.history.witnesses.expired,
            },
            notes: notes(plan, run, verdict),
            checks: checks.into(),
        }
    }
}

impl Verdict {
    /// Returns the exit code of the command.
    pub fn exit_code(self) -> Code {
        match self {
            Verdict::Passed => exit::OK,
            Verdict::Violated => exit::VIOLATED,
            Verdict::Inconclusive => exit::INCONCLUSIVE,
        }
    }
}

impl CheckView {
    fn new(id: Property, violations: &[Violation], plan: &Plan, run: &RunRecord) -> CheckView {
        let mut own: Vec<&Violation> = violations.iter().collect();
        own.retain(|violation| violation.property == id);

        let is_across_locks = matches!(id, Property::UniqueTokens | Property::TokensAcrossLocks);
        let is_unfinished = matches!(run.history.final_state, FinalState::Unknown(_));
        let is_unknown = match id {
            Property::FreeAtEnd => is_unfinished,
            Property::NoLoss => is_unfinished || lacks_witnesses(plan, run),
            _ => false,
        };
        let result = if !own.is_empty() {
            CheckResult::Violated
        } else if is_across_locks && !plan.promises().has_one_token_order {
            CheckResult::NotPromised
        } else if is_unknown {
            CheckResult::Unknown
        } else {
            CheckResult::Ok
        };

        let view_hold = |hold: &Hold| HoldView::new(hold, plan, run.started_ns);
        let examples = own
            .iter()
            .take(MAX_EXAMPLES)
            .map(|violation| ViolationView {
                message: violation.message.clone(),
                holds: violation.holds.iter().map(view_hold).collect(),
            });
        CheckView {
            id,
            result,
            violations: own.len(),
            examples: examples.collect(),
        }
    }
}

impl HoldView {
    fn new(hold: &Hold, plan: &Plan, started_ns: u64) -> HoldView {
        let since_start = |at_ns: u64| (at_ns.saturating_sub(started_ns) / 1_000) as f64 / 1_000.0;
        HoldView {
            lock: plan.name(hold.lock),
            kind: hold.kind,
            pid: hold.pid,
            token: hold.token,
            requested_ms: since_start(hold.requested_ns),
            from_ms: since_start(hold.from_ns),
            until_ms: since_start(hold.until_ns),
            ending: hold.ending,
        }
    }
}

/// Returns why a run without a violation is not a pass.
fn missing_evidence(plan: &Plan, run: &RunRecord) -> Option<String> {
    if let Some(error) = &run.connection_error {
        return Some(connection_limit_text(error));
    }
    if let Some(error) = &run.error {
        return Some(format!("a worker failed: {error}"));
    }
    if let FinalState::Unknown(reason) = &run.history.final_state {
        return Some(format!("the final check did not finish: {reason}"));
    }
    if lacks_witnesses(plan, run) {
        return Some(expired_witnesses_text(plan));
    }

    let grants = run.history.holds.len();
    let min_grants = plan.load.min_grants;
    (grants < min_grants).then(|| format!("only {grants} grants, and a pass needs {min_grants}"))
}

fn lacks_witnesses(plan: &Plan, run: &RunRecord) -> bool {
    run.history.witnesses.expired > 0 && !plan.waits_out_leases()
}

fn connection_limit_text(error: &str) -> String {
    format!(
        "stopped at a limit of the store; lower --processes, or allow more connections: {error}"
    )
}

fn expired_witnesses_text(plan: &Plan) -> String {
    let seconds = plan.witness_ttl.as_secs();
    format!("an outage outlasted witness locks of {seconds} s, so lost data could go unnoticed")
}

fn notes(plan: &Plan, run: &RunRecord, verdict: Verdict) -> Vec<String> {
    let mut notes = Vec::new();
    if plan.store.scheme() == Scheme::Objects {
        let names = plan.load.pool_size;
        let witnesses = plan.load.witnesses;
        notes.push(format!(
            "object storage keeps an object for each name, so this run used only {names} names, and {witnesses} for witnesses"
        ));
    }
    if !plan.may_pause() {
        notes.push("no process was paused, since that could block the SQLite file".into());
    }
    if run.history.witnesses.expired > 0 && plan.waits_out_leases() {
        notes.push(expired_witnesses_text(plan));
    }

    // Without a violation, the error is the reason for the verdict.
    if let Some(error) = &run.error
        && verdict == Verdict::Violated
    {
        notes.push(format!("a worker failed: {error}"));
    }
    if let Some(error) = &run.connection_error
        && verdict == Verdict::Violated
    {
        notes.push(connection_limit_text(error));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, Command};
    use crate::store::Store;
    use clap::Parser;

    fn judge_expired_witnesses(url: &str, expired: u64) -> Verification {
        let cli = Cli::parse_from(["leasehold", "verify", "--url", url]);
        let Command::Verify(args) = cli.command else {
            unreachable!();
        };
        let mut plan = Plan::new(&args, &Store::choose(&args.store.to_options()).unwrap());
        plan.load.min_grants = 0;

        let mut run = RunRecord::default();
        run.history.witnesses.expired = expired;
        Verification::new(&plan, &run)
    }

    #[test]
    fn outage_that_outlasts_a_witness_is_inconclusive() {
        let control = judge_expired_witnesses("redis://a", 0);
        let report = judge_expired_witnesses("redis://a", 1);

        assert_eq!(control.verdict, Verdict::Passed);
        assert_eq!(report.verdict, Verdict::Inconclusive);
        assert!(report.inconclusive_because.unwrap().contains("witness"));
    }

    #[test]
    fn quarantine_that_outlasts_a_witness_is_a_note() {
        let report = judge_expired_witnesses("redlock://a,b,c", 1);

        assert_eq!(report.verdict, Verdict::Passed);
        assert!(report.notes[0].contains("witness"));
    }
}
