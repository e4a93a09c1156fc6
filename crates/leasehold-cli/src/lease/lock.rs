//! Builds a lock from options, and warns if it is in use with a different number of permits.

use crate::args::options::{LockOptions, Permits, Share};
use crate::output::stderr::print_message;
use crate::output::view::RW_LOCK_PERMITS;
use leasehold::internal::text::quoted;
use leasehold::{Client, Error, EventKind, Lock, LockEvent, Observer, ResourceName};
use std::collections::HashSet;
use std::sync::Mutex;

/// Returns the lock `name` with these options, for `run`, `acquire` and the agent.
///
/// # Errors
/// Fails if the name is invalid, or the store does not support this kind of lock.
pub fn build_lock(client: &Client, name: &str, options: &LockOptions) -> Result<Lock, Error> {
    let lock = match options.share {
        Share::Mutex => client.mutex(name)?,
        Share::Reader => client.rw_lock(name)?.read(),
        Share::Writer => client.rw_lock(name)?.write(),
        Share::Permits(Permits { count, capacity }) => {
            client.semaphore(name, capacity)?.permits(count)
        }
    };

    Ok(apply_policy(lock, options))
}

/// Sets all options but the kind of lock.
pub fn apply_policy(lock: Lock, options: &LockOptions) -> Lock {
    let lock = lock
        .ttl(options.ttl())
        .renew(options.renew)
        .min_hold(options.min_hold.unwrap_or_default())
        .lock_delay(options.lock_delay)
        .durable(options.durability());
    options.max_hold.into_iter().fold(lock, Lock::max_hold)
}

/// Warns once for each lock that is in use with a different number of permits than requested.
#[derive(Default)]
pub struct CapacityWarning {
    reported: Mutex<HashSet<ResourceName>>,
}

impl Observer for CapacityWarning {
    fn on_event(&self, event: &LockEvent) {
        let EventKind::Capacity { in_use, wanted } = *event.kind() else {
            return;
        };

        let is_first_report = self
            .reported
            .lock()
            .is_ok_and(|mut reported| reported.insert(event.resource.clone()));
        if !is_first_report {
            return;
        }

        let name = event.resource.as_str();
        if [in_use, wanted].map(u64::from).contains(&RW_LOCK_PERMITS) {
            return print_message(format_args!(
                "warning: {name} is in use as another kind of lock: choose another name, or use either --shared or --permits everywhere"
            ));
        }

        print_message(format_args!(
            "warning: {name} is in use with {in_use} permits, not {wanted}, so {in_use} applies; to change it: leasehold resize {} {wanted}",
            quoted(name)
        ));
    }
}
