//! The checks of this host: its clocks, the system calls of `leasehold run`, its processors.
//!
//! `leasehold doctor` prints them beside the checks of the store. Each returns one `Finding`: what
//! was observed and, for a problem, what it means for locks and how to fix it.

mod cpu;

use crate::os;
use leasehold::diagnose::Finding;
use rustix::process::{
    getpid, parent_process_death_signal, set_child_subreaper, set_parent_process_death_signal,
};
use rustix::time::{ClockId, TimerfdClockId, TimerfdFlags, clock_gettime, timerfd_create};
use std::path::Path;
use std::time::Duration;

/// The maximum difference between two clock rates that the library tolerates.
const MAX_DRIFT_PPM: i64 = 10_000;

/// Runs all checks of this host.
pub fn checks() -> Vec<Finding> {
    vec![
        check_clock(),
        check_rate(),
        check_sync(),
        check_namespace(),
        check_processes(),
        cpu::check(),
    ]
}

/// Checks that the deadline clock exists, advances and supports timers.
fn check_clock() -> Finding {
    let id = "host.clock";
    let broken = |observed: String| {
        Finding::danger(id, "the clock that counts suspend does not work", observed)
            .means("lease deadlines cannot be detected in time on this host: two clients may hold the lock")
            .remedy("uname -r    # Linux 3.15 or newer is needed")
    };

    let now = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    let boot_start = now(ClockId::Boottime);
    let mono_start = now(ClockId::Monotonic);
    std::thread::sleep(Duration::from_millis(20));
    let mono_end = now(ClockId::Monotonic);
    let boot_end = now(ClockId::Boottime);

    let advanced = boot_end.saturating_sub(boot_start);
    let elapsed = mono_end.saturating_sub(mono_start);
    // The boot clock's interval encloses the monotonic one, and a suspend only lengthens it.
    if advanced + Duration::from_millis(1) < elapsed {
        return broken(format!(
            "CLOCK_BOOTTIME moved by {advanced:?} in {elapsed:?}"
        ));
    }

    if let Err(error) = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC) {
        return broken(format!("no timerfd of CLOCK_BOOTTIME: {error}"));
    }

    let suspended = boot_end.saturating_sub(mono_end).as_secs();
    let observed = format!("CLOCK_BOOTTIME has counted {suspended} s of suspend since the boot");
    Finding::ok(id, "the clock that counts suspend works", observed)
}

fn check_rate() -> Finding {
    let Ok(correction) = os::clock_correction() else {
        return not_visible("host.clock_rate");
    };
    evaluate_rate(correction.rate_ppm)
}

fn evaluate_rate(ppm: i64) -> Finding {
    let id = "host.clock_rate";
    let observed =
        format!("the rate is adjusted by {ppm} ppm; leases tolerate {MAX_DRIFT_PPM} ppm");

    let finding = match ppm.unsigned_abs() {
        0..=1000 => return Finding::ok(id, "the clocks run at their natural rate", observed),
        1001..=9999 => Finding::warning(id, "the clock rate is strongly adjusted", observed),
        _ => Finding::danger(
            id,
            "the clock rate is off by more than leases tolerate",
            observed,
        ),
    };

    finding
        .means("leases assume that the clock rates of holder and store differ by 1 % at most: with a slower clock here, a holder detects an expiry too late")
        .remedy("adjtimex --print    # tick should be 10000, frequency within ±500 ppm; chronyc tracking shows the time source")
}

fn check_sync() -> Finding {
    let id = "host.sync";
    let Ok(correction) = os::clock_correction() else {
        return not_visible(id);
    };

    if !correction.unsynchronised {
        let error = Duration::from_micros(correction.max_error_us.unsigned_abs());
        let observed = format!("synchronised, at most {error:?} off");
        return Finding::ok(id, "the time of day is synchronised", observed);
    }

    // No lease depends on this host's time of day. Only the tokens of a `sqlite:` store do: they
    // never fall below it, so that they keep increasing if the file is lost. Also, a virtual
    // machine is often synchronised from outside, unknown to its kernel. So this is only a note.
    let observed = "the kernel's clock is marked unsynchronised";
    Finding::note(id, "the clock is not synchronised", observed)
        .means(
            "exclusion does not depend on it; the order of tokens does if the store loses its data",
        )
        .costs("the clock may jump, which affects the timers of every program here, and the leases of a store on this host")
        .remedy("timedatectl set-ntp true")
}

/// Returns the finding for a check that could not run. It is `ok` because a forbidden `adjtimex` is
/// normal in containers, and no sign of a bad clock. Its title says that nothing was read.
fn not_visible(id: &'static str) -> Finding {
    let observed = "adjtimex is not allowed, as in some containers";
    Finding::ok(
        id,
        "the kernel's clock adjustments cannot be read here",
        observed,
    )
}

fn check_namespace() -> Finding {
    let id = "host.time_namespace";
    // Each line is `CLOCK SECONDS NANOSECONDS`, the offset of one clock from that of the host.
    let offsets = std::fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    let shifted: Vec<String> = offsets
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .filter(|line| !line.ends_with(" 0 0"))
        .collect();

    if shifted.is_empty() {
        let observed = "no time namespace with an offset";
        return Finding::ok(id, "the clocks are those of the host", observed);
    }

    Finding::note(id, "this is a time namespace of its own", shifted.join(", "))
        .means("locks stay safe; but if a sqlite: store is shared with another time namespace, the lock of a holder that dies there is free only after it was seen unchanged for one TTL plus 1 %")
}

/// Checks that `leasehold run` can terminate every process that its command started.
fn check_processes() -> Finding {
    let id = "host.processes";
    let mut missing = Vec::new();

    if set_child_subreaper(Some(getpid())).is_err() {
        missing.push("no child subreaper");
    }
    // This was only a test, so undo it.
    let _ = set_child_subreaper(None);

    // Setting the signal to its current value tests the call, and changes nothing.
    let death_signal = parent_process_death_signal().and_then(set_parent_process_death_signal);
    if death_signal.is_err() {
        missing.push("no parent-death signal");
    }

    let pid = getpid().as_raw_nonzero();
    if !Path::new(&format!("/proc/self/task/{pid}/children")).exists() {
        missing.push("no /proc/PID/task/TID/children");
    }

    if missing.is_empty() {
        let observed = "subreaper, parent-death signal, /proc";
        return Finding::ok(
            id,
            "leasehold run can terminate the whole process tree",
            observed,
        );
    }

    Finding::warning(id, "leasehold run cannot terminate the whole process tree", missing.join(", "))
        .means("background processes of a command under `leasehold run` may outlive the lease, and overlap with the next holder")
        .remedy("mount | grep '^proc'    # /proc must be mounted, and the kernel needs CONFIG_PROC_CHILDREN")
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::diagnose::Severity;

    #[test]
    fn severity_grows_with_clock_rate_correction() {
        let severity = |ppm| evaluate_rate(ppm).severity;
        assert_eq!(
            (severity(0), severity(-500), severity(2000), severity(-9000)),
            (
                Severity::Ok,
                Severity::Ok,
                Severity::Warning,
                Severity::Warning
            )
        );
        assert_eq!(
            (severity(10_000), severity(-100_000)),
            (Severity::Danger, Severity::Danger)
        );
    }

    #[test]
    fn ordinary_host_has_only_notes() {
        for finding in [
            check_clock(),
            check_sync(),
            check_namespace(),
            check_processes(),
        ] {
            assert!(finding.severity <= Severity::Note, "{finding:?}");
        }
    }
}
