//! The checks of this host: its clocks, the system calls of `leasehold run`, its processors.

mod cpu;

use crate::os;
use leasehold::diagnose::Finding;
use rustix::process::{
    getpid, parent_process_death_signal, set_child_subreaper, set_parent_process_death_signal,
};
use rustix::time::{ClockId, TimerfdClockId, TimerfdFlags, clock_gettime, timerfd_create};
use std::path::Path;
use std::time::Duration;

/// The largest difference between the rates of two clocks that the library allows for.
const DRIFT_PPM: i64 = 10_000;

/// Runs all checks of this host.
pub fn checks() -> Vec<Finding> {
    vec![clock(), rate(), sync(), namespace(), processes(), cpu::check()]
}

/// Checks the clock of deadlines: it exists, it advances, and it has a timer.
fn clock() -> Finding {
    let id = "host.clock";
    let broken = |what: String| {
        Finding::danger(id, "the clock that counts suspend does not work", what)
            .means("deadlines cannot be told in time on this host: two may hold the lock")
            .remedy("uname -r    # Linux 3.15 or newer is needed")
    };
    let now = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    let (boot, before) = (now(ClockId::Boottime), now(ClockId::Monotonic));
    std::thread::sleep(Duration::from_millis(20));
    let (after, later) = (now(ClockId::Monotonic), now(ClockId::Boottime));
    let (moved, passed) = (later.saturating_sub(boot), after.saturating_sub(before));
    // This clock counts at least the time in between. A suspend meanwhile makes it count more.
    if moved + Duration::from_millis(1) < passed {
        return broken(format!("CLOCK_BOOTTIME moved by {moved:?} in {passed:?}"));
    }
    if let Err(error) = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC) {
        return broken(format!("no timerfd of CLOCK_BOOTTIME: {error}"));
    }
    let suspended = later.saturating_sub(after).as_secs();
    let seen = format!("CLOCK_BOOTTIME has counted {suspended} s of suspend since the boot");
    Finding::ok(id, "the clock that counts suspend works", seen)
}

fn rate() -> Finding {
    os::clock_correction().map_or_else(|_| hidden("host.clock_rate"), |it| judge_rate(it.rate_ppm))
}

fn judge_rate(ppm: i64) -> Finding {
    let id = "host.clock_rate";
    let seen = format!(
        "all clocks are steered by {ppm} ppm; leases allow for {DRIFT_PPM} ppm between holder and store"
    );
    let check = match ppm.unsigned_abs() {
        0..=1000 => return Finding::ok(id, "the clocks run at their natural rate", seen),
        1001..=9999 => Finding::warning(id, "the clocks are steered hard", seen),
        _ => Finding::danger(id, "the clocks are steered beyond what leases allow for", seen),
    };
    check
        .means("leases rest on clocks whose rates differ by 1 % at most: a slower one here lets a holder believe for too long")
        .remedy("adjtimex --print    # tick should be 10000, frequency within ±500 ppm; chronyc tracking says who steers")
}

fn sync() -> Finding {
    let id = "host.sync";
    let Ok(correction) = os::clock_correction() else { return hidden(id) };
    if !correction.unsynchronised {
        let error = Duration::from_micros(correction.max_error_us.unsigned_abs());
        let seen = format!("synchronised, at most {error:?} off");
        return Finding::ok(id, "the time of day is synchronised", seen);
    }
    // Only the lowest token of a lock file depends on this clock. Virtual machines are often
    // synchronised from outside.
    Finding::note(
        id,
        "the clock is not synchronised",
        "the kernel's clock is marked unsynchronised",
    )
    .means("exclusion does not depend on it; the order of tokens does if the store loses its data")
    .remedy("timedatectl set-ntp true")
}

fn hidden(id: &'static str) -> Finding {
    Finding::ok(
        id,
        "the kernel's steering of its clocks cannot be seen here",
        "adjtimex is not allowed, as in some containers",
    )
}

fn namespace() -> Finding {
    let id = "host.time_namespace";
    let offsets = std::fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    let moved: Vec<String> = offsets
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .filter(|line| !line.ends_with(" 0 0"))
        .collect();
    if moved.is_empty() {
        return Finding::ok(
            id,
            "the clocks are those of the host",
            "no time namespace with an offset",
        );
    }
    Finding::note(id, "this is a time namespace of its own", moved.join(", "))
        .means("locks stay safe; of a sqlite: store that is shared with others, a dead holder's lock is free only one TTL and 1 % after it was first seen")
}

/// Checks that `leasehold run` can end every process that its command started.
fn processes() -> Finding {
    let id = "host.processes";
    let mut missing = Vec::new();
    if set_child_subreaper(Some(getpid())).is_err() {
        missing.push("no child subreaper");
    }
    let _ = set_child_subreaper(None);
    let death_signal = parent_process_death_signal().and_then(set_parent_process_death_signal);
    if death_signal.is_err() {
        missing.push("no parent-death signal");
    }
    let pid = getpid().as_raw_nonzero();
    if !Path::new(&format!("/proc/self/task/{pid}/children")).exists() {
        missing.push("no /proc/PID/task/TID/children");
    }
    if missing.is_empty() {
        return Finding::ok(
            id,
            "leasehold run can end all that its command starts",
            "subreaper, parent-death signal, /proc",
        );
    }
    Finding::warning(id, "leasehold run cannot end all that its command starts", missing.join(", "))
        .means("what a command of `leasehold run` left in the background may outlive the lease: two may do its work")
        .remedy("mount | grep '^proc'    # /proc must be mounted, and the kernel needs CONFIG_PROC_CHILDREN")
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::diagnose::Severity;

    #[test]
    fn the_harder_the_clocks_are_steered_the_worse() {
        let of = |ppm| judge_rate(ppm).severity;
        assert_eq!(
            (of(0), of(-500), of(2000), of(-9000)),
            (Severity::Ok, Severity::Ok, Severity::Warning, Severity::Warning)
        );
        assert_eq!((of(10_000), of(-100_000)), (Severity::Danger, Severity::Danger));
    }

    #[test]
    fn an_ordinary_host_has_no_more_than_notes() {
        for check in [clock(), sync(), namespace(), processes()] {
            assert!(check.severity <= Severity::Note, "{check:?}");
        }
    }
}
