//! What `bench` and `verify` share: child processes that can be killed and paused, and progress.

pub mod children;
pub mod progress;

use crate::os::signals::{self, ReceivedSignal};
use crate::output::exit::Code;
use crate::output::fault::Fault;
use std::hash::{BuildHasher, Hasher, RandomState};

/// Returns 64 random bits as text, for lock names that no other run uses.
pub fn random_hex() -> String {
    format!("{:016x}", random_number())
}

/// Returns 64 random bits. The standard library seeds its hashers from the operating system.
pub fn random_number() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Returns the fault of a run that a signal has aborted.
pub fn interrupted(signal: ReceivedSignal) -> Fault {
    let message = format!("ended by {}", signals::name(signal.signal));
    Fault {
        code: Code::from_received(signal),
        message,
    }
}
