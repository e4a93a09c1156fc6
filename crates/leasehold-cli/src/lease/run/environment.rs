//! The variables that tell a command, and the runs inside it, which locks are held.

use super::plan::{Leftovers, RunPlan};
use crate::lease::nested::{self, OuterLock};
use crate::lease::set::{Lease, LeaseSet, LeaseSource};
use crate::output::fault::Fault;
use crate::output::view::millis;
use crate::store::Store;
use leasehold::internal::{PoolMembers, RunTerms};
use leasehold::{ClaimId, Renewal};
use std::io::ErrorKind;
use std::process::{Command, Stdio};

type Variables = Vec<(String, String)>;

/// Fewer locks need under 128 KiB, which every system allows.
const MIN_CHECKED_LOCKS: usize = 100;

/// Most stores count their tokens from the clock, in microseconds.
const TYPICAL_TOKEN: u64 = 1_800_000_000_000_000;

/// Returns the variables of a command that runs under these leases.
pub(super) fn variables(plan: &RunPlan, store: &Store, set: &LeaseSet) -> Variables {
    let entry = |lease: &Lease| OuterLock {
        name: lease.name.clone(),
        store: nested::encode_store(store, lease.partial_permits),
        context_hash: store.context_hash(),
        exact_fingerprint: store.exact_fingerprint(),
        claim: lease.claim.clone(),
        token: lease.token,
        ttl_ms: millis(lease.ttl),
        kill_on_loss: plan.kill_on_loss,
    };

    // A joined lock already has its entry among those of the outer runs.
    let is_new = |lease: &&Lease| !matches!(lease.source, LeaseSource::Outer(_));
    let mut held = nested::outer_locks().to_vec();
    held.extend(set.iter().filter(is_new).map(entry));

    let mut variables = nested::encode_variables(&held);
    variables.extend([
        ("LEASEHOLD_NAME".into(), set.first().name.clone()),
        ("LEASEHOLD_TOKEN".into(), set.first().token.to_string()),
        ("LEASEHOLD_CLAIM".into(), set.first().claim.clone()),
    ]);
    variables.push((RunTerms::VARIABLE.into(), terms(plan, set)));
    let members: Vec<&str> = set.iter().filter_map(Lease::member).collect();
    if !members.is_empty() {
        variables.push(("LEASEHOLD_MEMBER".into(), members.join(",")));
    }
    variables
}

/// Returns what a process below the run must know to tell whether its wait is a deadlock.
fn terms(plan: &RunPlan, set: &LeaseSet) -> String {
    let lock = &plan.request.lock;
    let is_renewed = lock.max_hold.is_none() && lock.renew == Renewal::Auto;
    let members = plan.request.members.as_ref();
    let pool = members.and_then(|members| PoolMembers::new(&plan.names[0], members).ok());

    let terms = RunTerms {
        claim: set.first().claim.clone(),
        pool: pool.map(|pool| pool.checksum()),
        is_unlimited: is_renewed
            && plan.kill_on_loss
            && plan.max_runtime.is_none()
            && plan.claim.is_none(),
        ends_tree: plan.leftovers != Leftovers::Leave,
    };
    serde_json::to_string(&terms).expect("strings and numbers always serialize")
}

/// Rejects a run with so many locks that its keeper could not be started.
///
/// The limit depends on the system and the size of the stack. So this starts a process with as large
/// an environment, and with the keeper's arguments: each claim, and the command.
pub(super) fn check_size(plan: &RunPlan, store: &Store) -> Result<(), Fault> {
    let count = plan.names.len().max(plan.request.count);
    if count < MIN_CHECKED_LOCKS {
        return Ok(());
    }

    let template = OuterLock {
        name: String::new(),
        store: nested::encode_store(store, None),
        context_hash: store.context_hash(),
        exact_fingerprint: store.exact_fingerprint(),
        claim: ClaimId::new(0, 0).to_string(),
        token: TYPICAL_TOKEN,
        ttl_ms: millis(plan.request.lock.ttl()),
        kill_on_loss: plan.kill_on_loss,
    };
    let entry = |name: &String| OuterLock {
        name: name.clone(),
        ..template.clone()
    };

    // The name of a pool stands for each of its members.
    let mut held = nested::outer_locks().to_vec();
    let is_new = |name: &&String| nested::outer_locks().iter().all(|lock| lock.name != **name);
    let names = plan.names.iter().cycle().take(count);
    held.extend(names.filter(is_new).map(entry));

    let Ok(program) = std::env::current_exe() else {
        return Ok(());
    };
    let started = Command::new(program)
        .arg("--version")
        .args(std::iter::repeat_n(&template.claim, count))
        .args(&plan.command)
        .envs(nested::encode_variables(&held))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();

    if started.is_err_and(|error| error.kind() == ErrorKind::ArgumentListTooLong) {
        return Err(Fault::usage(format!(
            "{count} locks do not fit into the command's environment: take fewer, or raise the stack limit (ulimit -s), of which Linux allows it a quarter"
        )));
    }
    Ok(())
}
