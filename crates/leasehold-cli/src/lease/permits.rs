//! The lock that the options ask for, and the warning if it has another number of permits.

use crate::args::ShareArgs;
use crate::output::stderr::print_message;
use crate::output::view::OF_RW_LOCK;
use leasehold::diagnose::text::quoted;
use leasehold::{Client, Error, Lock, Observed, Observer, What};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Returns the lock `name`, of which an acquire takes as much as `share` says.
///
/// # Errors
/// A name that is not legal, and a store without permits.
pub fn lock(client: &Client, name: &str, share: ShareArgs) -> Result<Lock, Error> {
    match share.permits {
        _ if share.shared => Ok(client.rw_lock(name)?.read()),
        Some(permits) => Ok(client.semaphore(name, permits.capacity)?.permits(permits.count)),
        None => client.mutex(name),
    }
}

/// Warns once if a lock is in use with another number of permits than the options say.
pub struct CapacityWarning {
    is_over: AtomicBool,
}

impl CapacityWarning {
    /// An observer for one client. It prints nothing if `quiet`.
    pub fn new(quiet: bool) -> Arc<CapacityWarning> {
        Arc::new(CapacityWarning { is_over: AtomicBool::new(quiet) })
    }
}

impl Observer for CapacityWarning {
    fn saw(&self, event: &Observed) {
        let What::Capacity { in_use, wanted } = event.what else { return };
        if self.is_over.swap(true, Ordering::Relaxed) {
            return;
        }
        let name = event.resource.as_str();
        if [in_use, wanted].map(u64::from).contains(&OF_RW_LOCK) {
            return print_message(format_args!(
                "warning: {name} is in use as another kind of lock: take another name, or the same of --shared and --permits everywhere"
            ));
        }
        print_message(format_args!(
            "warning: {name} is in use with {in_use} permits, not {wanted}, and this follows; to change it: leasehold resize {} {wanted}",
            quoted(name)
        ));
    }
}
