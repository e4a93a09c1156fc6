//! `leasehold run`: runs a command under a lock, and ends it before the lock ends.

mod locks;
mod metrics;
mod releases;
mod report;
mod running;

use crate::args::{OnLost, Run, claim};
use crate::keeper::handle::KeeperHandle;
use crate::keeper::messages::{HeldLock, KeeperSetup};
use crate::keeper::rules::EndingTimes;
use crate::lease::Lease;
use crate::lease::acquire::{LockRequest, acquire_lock, connect, unless_signalled};
use crate::lease::detached::DetachedLease;
use crate::lease::nested::{self, OuterLock, OuterRun};
use crate::lease::run::report::RunReport;
use crate::lease::set::{LeaseSet, NamedLease};
use crate::os;
use crate::os::signals::{self, Signals};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, refused};
use crate::output::stderr::print_message;
use crate::output::view::millis;
use crate::store::Store;
use crate::store::client::on_runtime;
use crate::store::outages::Outages;
use leasehold::{Renewal, ResourceName};
use releases::release_leases;
use running::{RunState, RunningCommand};
use rustix::process::{Pid, getpid};
use std::io;
use std::path::Path;
use std::time::Duration;

/// Runs the command, and exits with its code.
pub fn run(args: Run) -> Result<Code, Fault> {
    let mut report = RunReport::begin(&args.names);
    let code = prepare(&args, &mut report).unwrap_or_else(|fault| {
        if !(report.refused && args.waiting.hides_busy(args.store.quiet)) {
            print_message(&fault.message);
        }
        report.error = Some(fault.message);
        fault.code
    });
    report.exit_code = Some(code);
    write_files(&args, &report);
    Ok(code)
}

fn prepare(args: &Run, report: &mut RunReport) -> Result<Code, Fault> {
    check(args)?;
    let mask = signals::block(&signals::FORWARDED).map_err(refused)?;
    // While the command has the terminal, we write from the background. With `stty tostop` that
    // would stop us.
    signals::block(&[libc::SIGTTOU]).map_err(refused)?;
    let store = Store::choose(&args.store)?;
    on_runtime(async {
        loop {
            let code = run_locked(args, &store, mask.clone(), report).await?;
            if !(args.is_candidate && report.may_stand_again(code)) {
                return Ok(code);
            }
            *report = RunReport::begin(&args.names);
        }
    })
}

/// Writes the files that the user asked for. A file that cannot be written does not change how the
/// run ends.
fn write_files(args: &Run, report: &RunReport) {
    let complain = |option: &str, file: &Path, written: io::Result<()>| {
        if let Err(error) = written {
            print_message(format_args!("{option} {}: {error}", file.display()));
        }
    };
    if let Some(file) = &args.report {
        complain("--report", file, report.write(file));
    }
    if let Some(file) = &args.metrics_file {
        complain("--metrics-file", file, metrics::write(report, file));
    }
}

/// Finds the mistakes that can be detected before any request.
fn check(args: &Run) -> Result<(), Fault> {
    for name in &args.names {
        ResourceName::new(name).map_err(|error| Fault::usage(error.to_string()))?;
    }
    if args.share.permits.is_some() && args.names.iter().any(|name| name == "/") {
        return Err(Fault::usage("write the permits without spaces, such as --permits 1/5"));
    }
    if args.claim.is_some() && args.names.len() > 1 {
        return Err(Fault::usage("--claim is for one lock: put a run inside the other"));
    }
    if args.report.is_some() && args.report == args.metrics_file {
        return Err(Fault::usage("--report and --metrics-file want a file each"));
    }
    // The ttl of a lock from `acquire` is not known yet. The grace is limited to a third of it
    // later.
    let most = EndingTimes::most_grace(args.policy.ttl());
    if args.claim.is_none()
        && let Some(grace) = args.grace.filter(|grace| *grace > most)
    {
        let message = format!(
            "--grace {grace:?} is more than a third of the ttl ({most:?}), so a healthy run would be ended"
        );
        return Err(Fault::usage(message));
    }
    Ok(())
}

async fn run_locked(
    args: &Run,
    store: &Store,
    mask: Vec<i32>,
    report: &mut RunReport,
) -> Result<Code, Fault> {
    let signals = Signals::open().map_err(refused)?;
    let leases = locks::take_all(args, store, &signals, report).await?;
    let keeper = start_keeper(args, (mask, store), &leases);
    let keeper = match keeper {
        Ok(keeper) => keeper,
        Err(error) => {
            release_leases(leases, report).await;
            return Err(refused(error));
        }
    };
    warn_of_parallel_runs(args, &leases, keeper.pid());
    let mut running = RunningCommand {
        args,
        signals: &signals,
        leases,
        report,
        begun: os::now(),
        state: RunState::default(),
    };
    let code = running.wait(keeper).await;
    let RunningCommand { leases, .. } = running;
    tokio::select! {
        () = release_leases(leases, report) => Ok(code),
        signal = signals.end() => {
            report.told_to_end = true;
            print_message("the lock ends by itself; its release was cut short");
            Ok(if signal.is_ctrl_c() { Code::CTRL_C } else { code })
        }
    }
}

/// Warns if more runs share the lock of an outer run than its permits would admit. Each run looks
/// after its own keeper has started, so of two that overlap at least one sees the other.
fn warn_of_parallel_runs(args: &Run, set: &LeaseSet, keeper: Pid) {
    if args.store.quiet || args.share.shared {
        return;
    }
    let (count, capacity) = args.share.permits.map_or((1, 1), |of| (of.count, of.capacity));
    for held in &set.leases {
        let outer = match &held.lease {
            Lease::Outer(outer) => Some(outer),
            Lease::Detached(detached) => detached.outer.as_ref(),
            Lease::Own { .. } => None,
        };
        let admitted = |outer: &OuterRun| outer.held.part().unwrap_or(capacity) / count;
        if outer.is_some_and(|outer| outer.parallel_runs(keeper) >= admitted(outer).max(1) as usize)
        {
            print_message(format_args!(
                "warning: parallel runs share the hold on {} of the `leasehold run` around them, so it does not limit them: give the inner runs another lock name",
                held.name
            ));
        }
    }
}

/// Joins the lease of an outer run, or acquires a lease of our own, for a run of one lock.
async fn lease(
    args: &Run,
    store: &Store,
    signals: &Signals,
    report: &mut RunReport,
) -> Result<Lease, Fault> {
    let name = args.names[0].as_str();
    let is_wanted = |outer: &OuterRun| args.claim.as_ref().is_none_or(|it| *it == outer.held.claim);
    let outer = OuterRun::find(name, store).filter(is_wanted);
    if let Some(outer) = &outer
        && args.claim.is_none()
        && !outer.held.covers(args.share.part())
    {
        return Err(Fault::usage(format!(
            "the `leasehold run` around this command holds a part of {name}, so a wait for more would never end"
        )));
    }
    report.joined |= outer.is_some();
    let renew = if args.no_renew { Renewal::Off } else { Renewal::Auto };
    let (policy, waiting, quiet) = (&args.policy, &args.waiting, args.store.quiet);
    let request = LockRequest {
        name,
        share: args.share,
        store,
        program: program(args),
        policy,
        waiting,
        renew,
        reopens: args.reopen,
        quiet,
    };
    let take = async |text: &str, ttl| {
        let client = connect(&request, None).await?;
        let mut taken = DetachedLease::take(client, (name, claim(text)?), ttl).await?;
        taken.outages = Some(Outages::new(store, quiet));
        Ok::<_, Fault>(taken)
    };
    Ok(match (outer, &args.claim) {
        (Some(outer), _) if outer.held.kills => Lease::Outer(outer),
        // With `--on-lost warn`, the outer keeper ends nothing, so watch the lease here.
        (Some(outer), _) => {
            let ttl = Some(Duration::from_millis(outer.held.ttl_ms));
            let mut taken = unless_signalled(signals, take(&outer.held.claim, ttl)).await?;
            taken.part = outer.held.part();
            taken.outer = Some(outer);
            Lease::Detached(taken)
        }
        (None, Some(text)) => {
            Lease::Detached(unless_signalled(signals, take(text, policy.ttl)).await?)
        }
        (None, None) => {
            let granted = acquire_lock(&request, signals).await;
            report.refused = matches!(&granted, Err(fault) if fault.code == exit::BUSY);
            Lease::own(granted.map_err(|fault| waiting.as_asked(fault))?, policy.ttl())
        }
    })
}

/// Returns the program name that others see for the holder: the command without its arguments,
/// which may be secret.
fn program(args: &Run) -> String {
    let command = args.command[0].to_string_lossy();
    // `PASSWORD=x job` in quotes is a line for a shell. It cannot be started, but waits before.
    let is_end = |c: char| c.is_whitespace() || c == '=';
    let command = match Path::new(&args.command[0]).exists() {
        true => &*command,
        false => command.trim_start().split(is_end).next().unwrap_or_default(),
    };
    let name = Path::new(command).file_name().unwrap_or(command.as_ref());
    name.to_string_lossy().into_owned()
}

fn start_keeper(
    args: &Run,
    (mask, store): (Vec<i32>, &Store),
    set: &LeaseSet,
) -> io::Result<KeeperHandle> {
    let is_own = |held: &&NamedLease| matches!(held.lease, Lease::Own { .. });
    let setup = KeeperSetup {
        deadline_ns: set.next_end().1.as_nanos(),
        times: EndingTimes::of(set.ttl(), args.grace.unwrap_or(EndingTimes::DEFAULT_GRACE)),
        kills: args.on_lost == OnLost::Kill,
        job_group: os::group().map_or(0, |group| group.as_raw_nonzero().get()),
        leads: os::group() == Some(getpid()),
        mask,
        holds: set.leases.iter().filter(is_own).map(|held| held_lock(args, store, held)).collect(),
        more_claims: set.claims().split_off(1),
    };
    let mut outer_locks = nested::outer_locks();
    let is_new = |held: &&NamedLease| !matches!(held.lease, Lease::Outer(_));
    outer_locks.extend(set.leases.iter().filter(is_new).map(|held| OuterLock {
        name: held.name.clone(),
        store: nested::store_text(store, part(args, &held.lease)),
        place: Some(store.place()),
        claim: held.lease.claim(),
        token: held.lease.token(),
        ttl_ms: millis(held.lease.ttl()),
        kills: args.on_lost == OnLost::Kill,
    }));
    let env = [
        ("LEASEHOLD_NAME", args.names[0].clone()),
        ("LEASEHOLD_TOKEN", set.first().token().to_string()),
        ("LEASEHOLD_CLAIM", set.first().claim()),
        (nested::VARIABLE, nested::text(&outer_locks)),
    ];
    KeeperHandle::start(&setup, &args.command, &env)
}

/// Returns how many permits are held if others may hold the lock too; `None` for all.
fn part(args: &Run, lease: &Lease) -> Option<u32> {
    match lease {
        Lease::Own { .. } => args.share.part(),
        Lease::Detached(detached) => detached.part,
        Lease::Outer(outer) => outer.held.part(),
    }
}

/// Returns the hold that the keeper releases if this process is killed.
fn held_lock(args: &Run, store: &Store, held: &NamedLease) -> HeldLock {
    HeldLock {
        store: store.clone(),
        name: held.name.clone(),
        claim: held.lease.claim(),
        closed_until_ns: (os::now() + args.policy.min_hold.unwrap_or_default()).as_nanos(),
        with_failures: !args.reopen_on_failure,
        delay_ms: millis(args.policy.lock_delay.unwrap_or_default()),
    }
}
