//! Keeps the tests' processes from inheriting ignored signals.

use std::mem::MaybeUninit;
use std::ptr;

/// A script's background job ignores SIGINT and SIGQUIT, and `nohup` ignores SIGHUP. A handler that
/// does nothing has the same effect on this process, but its children get the default action.
pub fn reset_for_children() {
    extern "C" fn do_nothing(_: libc::c_int) {}

    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT] {
        // SAFETY: a zeroed `sigaction` is valid, the first call only reads, and the handler is empty.
        unsafe {
            let mut action: libc::sigaction = MaybeUninit::zeroed().assume_init();
            libc::sigaction(signal, ptr::null(), &mut action);

            if action.sa_sigaction == libc::SIG_IGN {
                libc::signal(signal, do_nothing as *const () as libc::sighandler_t);
            }
        }
    }
}
