//! The events of the console, as signals: Ctrl-C, Ctrl-Break, and the closing of its window.

use std::collections::VecDeque;
use std::io;
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::thread;
use tokio::sync::Notify;
use windows_sys::Win32::System::Console::{
    CTRL_BREAK_EVENT, CTRL_C_EVENT, CTRL_LOGOFF_EVENT, GenerateConsoleCtrlEvent,
    SetConsoleCtrlHandler,
};
use windows_sys::core::BOOL;

// The numbers of the closest Unix signals, so that exit codes are the same.
const CLOSE: i32 = 1;
/// The signal that Ctrl-C sends.
pub const INTERRUPT: i32 = 2;
const BREAK: i32 = 3;

/// Signals that are forwarded to the command.
pub const FORWARDED: [i32; 3] = [CLOSE, INTERRUPT, BREAK];

/// Signals that would stop a process that writes to its terminal from the background.
pub const BACKGROUND_OUTPUT: [i32; 0] = [];

/// Signals after which a program must restore its terminal.
pub const TERMINAL_RESET: [i32; 3] = FORWARDED;

static PENDING: Mutex<VecDeque<i32>> = Mutex::new(VecDeque::new());
static ARRIVED: Notify = Notify::const_new();

/// A received signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceivedSignal {
    /// Its number.
    pub signal: i32,
    /// True if all processes of the console got it.
    pub from_terminal: bool,
}

impl ReceivedSignal {
    /// True for Ctrl-C.
    pub fn is_ctrl_c(self) -> bool {
        self.signal == INTERRUPT
    }

    /// True for signals that terminate a program or cancel a wait.
    pub fn is_terminating(self) -> bool {
        true
    }

    /// True for a signal that asks a job to stop.
    pub fn is_suspend(self) -> bool {
        false
    }

    /// True for a signal that continues a stopped job.
    pub fn is_resume(self) -> bool {
        false
    }
}

/// Keeps console events from terminating this process. Returns the signals that were blocked
/// before: none, since no process inherits a handler.
///
/// # Errors
/// Never fails on Windows.
pub fn block(_signals: &[i32]) -> io::Result<Vec<i32>> {
    static INSTALLED: Once = Once::new();
    // SAFETY: the handler is a function, which lasts as long as the process.
    INSTALLED.call_once(|| _ = unsafe { SetConsoleCtrlHandler(Some(record_signal), 1) });
    Ok(Vec::new())
}

/// Like [`block`], for a process that reads no signal.
///
/// # Errors
/// Never fails on Windows.
pub fn block_all() -> io::Result<()> {
    block(&FORWARDED).map(drop)
}

/// Calls `work`. On Windows, threads have no signal masks.
///
/// # Errors
/// Never fails on Windows.
pub fn with_all_blocked<T>(work: impl FnOnce() -> T) -> io::Result<T> {
    Ok(work())
}

/// The console event handler. The system calls it on a new thread.
extern "system" fn record_signal(event: u32) -> BOOL {
    let signal = match event {
        CTRL_C_EVENT => INTERRUPT,
        CTRL_BREAK_EVENT => BREAK,
        // Only services get it, when any user logs off.
        CTRL_LOGOFF_EVENT => return 1,
        _ => CLOSE,
    };

    pending().push_back(signal);
    ARRIVED.notify_one();
    if signal != CLOSE {
        return 1;
    }

    // Returning would terminate the process. Until then it has a few seconds to release its locks.
    loop {
        thread::park();
    }
}

fn pending() -> MutexGuard<'static, VecDeque<i32>> {
    PENDING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The signals that reach this process, as events of a runtime.
#[derive(Debug)]
pub struct Signals(());

impl Signals {
    /// Begins to receive signals.
    ///
    /// # Errors
    /// Never fails on Windows.
    pub fn open() -> io::Result<Signals> {
        block_all().map(Signals)
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&self) -> ReceivedSignal {
        loop {
            if let Some(signal) = pending().pop_front() {
                // A program can send Ctrl-Break to our process group alone.
                return ReceivedSignal {
                    signal,
                    from_terminal: signal != BREAK,
                };
            }
            ARRIVED.notified().await;
        }
    }

    /// Waits for the next signal that cancels a wait. Cancel safe.
    pub async fn next_terminating(&self) -> ReceivedSignal {
        self.next().await
    }
}

/// Returns a function that blocks until the next of these signals.
///
/// # Errors
/// Errors of the operating system.
pub fn blocking_reader(_signals: &[i32]) -> io::Result<impl Fn() -> ReceivedSignal + Send + use<>> {
    let runtime = crate::os::new_runtime()?;
    let signals = Signals::open()?;
    Ok(move || runtime.block_on(signals.next()))
}

/// Lets Ctrl-C reach this process and its new children. A new process group ignores it.
pub fn allow_ctrl_c() {
    // SAFETY: without a handler, the call only sets a flag.
    unsafe { SetConsoleCtrlHandler(None, 0) };
}

/// Sends Ctrl-Break to the process group that this process leads, as far as it shares its console.
pub fn break_own_group() {
    // SAFETY: the call takes numbers only.
    unsafe { GenerateConsoleCtrlEvent(CTRL_BREAK_EVENT, std::process::id()) };
}

/// Does nothing, since Windows has no job control.
pub fn suspend(_whole_group: bool) {}

/// Does nothing: on Windows, the caller receives Ctrl-C itself.
pub fn die_of_interrupt(_whole_group: bool) {}

/// Returns the name of a signal.
pub fn name(number: i32) -> String {
    match number {
        INTERRUPT => "Ctrl-C".into(),
        BREAK => "Ctrl-Break".into(),
        _ => "the closing of the console".into(),
    }
}
