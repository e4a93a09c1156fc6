//! The names of the buyers in a sale that people watch, and the fault that awaits each.
//!
//! A monitor sees only that a lease has expired. The holder's name tells why it did.

use super::faults::InjectedFault;

/// Returns the fault that hits the process with this index.
pub fn fault_of(process: usize) -> Option<InjectedFault> {
    match process {
        1 => Some(InjectedFault::Kill),
        2 => Some(InjectedFault::Pause),
        _ => None,
    }
}

/// Returns the label of the process with this index.
pub fn label_of(process: usize) -> String {
    let number = process + 1;
    match fault_of(process) {
        Some(InjectedFault::Kill) => format!("buyer {number} (gets killed)"),
        Some(InjectedFault::Pause) => format!("buyer {number} (gets paused)"),
        None => format!("buyer {number}"),
    }
}
