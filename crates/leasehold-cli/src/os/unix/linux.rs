//! The Linux-specific system calls.

use leasehold::Instant;
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::process::{Signal, set_parent_process_death_signal};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

/// Makes the kernel kill this process when its parent exits. Safe between fork and exec.
pub fn die_with_parent() {
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
}

/// Opens a file from which these signals can be read, which must be blocked in every thread.
///
/// # Errors
/// Errors of the operating system.
pub fn signal_file(signals: &SigSet) -> io::Result<File> {
    let fd = SignalFd::with_flags(signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    Ok(fd.as_fd().try_clone_to_owned()?.into())
}

/// Creates a timer on the clock that counts suspend.
///
/// # Errors
/// Errors of the operating system.
pub fn create_timer() -> io::Result<OwnedFd> {
    let flags = TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK;
    Ok(timerfd_create(TimerfdClockId::Boottime, flags)?)
}

/// Arms the timer for this instant; [`Instant::FAR`] disarms it.
///
/// An `Instant` is a reading of `CLOCK_BOOTTIME`, the timer's own clock, so it serves as an
/// absolute time without a conversion.
pub fn set_timer(timer: &OwnedFd, at: Instant) {
    let timespec = |nanos: u64| Timespec {
        tv_sec: (nanos / 1_000_000_000) as i64,
        tv_nsec: (nanos % 1_000_000_000) as i64,
    };

    let alarm = if at == Instant::FAR {
        timespec(0)
    } else {
        // A time of zero disarms a timer, so the instant zero becomes 1 ns, which fires at once.
        timespec(at.as_nanos().max(1))
    };

    let value = Itimerspec {
        it_interval: timespec(0),
        it_value: alarm,
    };
    // The call fails only for an invalid descriptor, flag or time. The descriptor comes from
    // `create_timer`, and the nanoseconds are below one second, so there is no error to handle.
    let _ = timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &value);
}

/// Sets the name of this process.
pub fn set_process_name(name: &str) {
    let name = CString::new(name).expect("the name has no NUL byte");
    let _ = rustix::thread::set_name(&name);
}

/// The kernel's corrections of its clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockCorrection {
    /// True unless the system synchronises its clocks with a time source.
    pub unsynchronised: bool,
    /// The correction of the rate of all clocks, in parts per million.
    pub rate_ppm: i64,
    /// The largest possible error of the time of day.
    pub max_error_us: i64,
}

/// Reads the kernel's corrections of its clocks, and changes nothing.
///
/// # Errors
/// Fails in containers that forbid `adjtimex`.
pub fn clock_correction() -> io::Result<ClockCorrection> {
    // SAFETY: all fields are integers, for which zero is valid. With `modes` 0, the call only
    // reads.
    let mut state: libc::timex = unsafe { MaybeUninit::zeroed().assume_init() };
    // SAFETY: the structure is valid for the call, which writes it.
    if unsafe { libc::adjtimex(&mut state) } < 0 {
        return Err(io::Error::last_os_error());
    }

    // The kernel corrects the rate in two ways, which add up. `tick` is nominally 10 000 µs, so
    // each µs more is 100 ppm. `freq` is in units of 1/65 536 ppm.
    let rate_ppm = (state.tick - 10_000) * 100 + state.freq / 65_536;
    Ok(ClockCorrection {
        unsynchronised: state.status & libc::STA_UNSYNC != 0,
        rate_ppm,
        max_error_us: state.maxerror,
    })
}
