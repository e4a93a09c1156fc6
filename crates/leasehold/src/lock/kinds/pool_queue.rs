//! The mutex at which the waiters of a pool queue, and how listings show it under the pool's name.
//!
//! Its name is that of a notice of an unknown kind, which older versions leave out of their listings.
//! It does not contain the pool's name. So the label of each claim does, in the form
//! `\x01SIZE COUNT POOL\x01LABEL`. No name contains that control character.

use super::Lock;
use super::pool_members::PoolMembers;
use crate::driver::{LockSpec, PoolRole, PreparedLock};
use crate::engine::{ClaimInfo, Inspection};
use crate::lock::session::ClientSession;
use leasehold_core::{HoldPolicy, PermitRequest, ResourceName};
use std::time::Duration;

/// Short, because a first waiter that crashes delays the others for this long.
const QUEUE_TTL: Duration = Duration::from_secs(10);

const LABEL_MARK: char = '\u{1}';

/// Returns the queue for an acquire of `count` members with the options of `template`.
///
/// Each list has its own queue, or a first waiter would block those that can use other members.
pub(super) fn queue(members: &PoolMembers, template: &Lock, count: usize) -> PreparedLock {
    let own_label = template.spec().label.as_deref();
    let client = template.session().driver().client_info();
    let label = own_label.or(client.label.as_deref());
    let label = format!(
        "{LABEL_MARK}{} {count} {}{LABEL_MARK}{}",
        members.names.len(),
        members.pool,
        label.unwrap_or_default()
    );

    hidden_mutex(members, template.session(), "pool").modify(|spec| spec.label = Some(label.into()))
}

/// Returns the mutex that a first waiter holds while it needs several members. Waiters without a
/// turn then leave the free ones to it.
pub(super) fn reservation(members: &PoolMembers, session: &ClientSession) -> PreparedLock {
    hidden_mutex(members, session, "reserved")
}

fn hidden_mutex(members: &PoolMembers, session: &ClientSession, kind: &str) -> PreparedLock {
    let name = format!("{}{kind}:{:016x}", ResourceName::NOTICE, members.checksum);
    let name = ResourceName::stored(&name).expect("this is a notice's name");

    let mut spec = LockSpec::new(session.driver(), name, PermitRequest::MUTEX);
    spec.pool_role = Some(PoolRole::Queue(members.pool.clone()));
    if !has_costly_requests(session) {
        spec.policy.ttl = QUEUE_TTL.min(session.driver().engine().max_lease());
    }
    PreparedLock::new(spec)
}

/// True on Kubernetes and object storage, whose waiters have longer heartbeat intervals for the
/// same reason.
pub(super) fn has_costly_requests(session: &ClientSession) -> bool {
    let capabilities = session.driver().engine().capabilities();
    capabilities.max_heartbeat_interval > HoldPolicy::DEFAULT_MAX_HEARTBEAT_INTERVAL
}

/// Adds the claims of a queue to a sorted listing, as the waiters of its pool. Does nothing if no
/// label names the pool: the clients are older, or have not yet stored their labels.
pub(crate) fn list_as_pool(queue: Inspection, locks: &mut Vec<Inspection>) {
    let mut pool = None;
    let mut waiters = [queue.holders, queue.waiters].concat();
    for waiter in &mut waiters {
        waiter.token = None;
        pool = decode_label(waiter).or(pool);
    }
    let Some((name, size)) = pool else {
        return;
    };

    let index = locks.partition_point(|lock| lock.resource < name);
    if locks.get(index).is_none_or(|lock| lock.resource != name) {
        locks.insert(index, Inspection::free(name));
    }

    // The pool may also have queues for other lists.
    let lock = &mut locks[index];
    lock.waiters.append(&mut waiters);
    lock.pool_size = lock.pool_size.max(Some(size));
    lock.has_more_waiters |= queue.has_more_waiters;
    lock.is_overloaded |= queue.is_overloaded;
}

/// Gives a waiter its user's label and its count, and returns the name and the size of its pool.
fn decode_label(waiter: &mut ClaimInfo) -> Option<(ResourceName, u32)> {
    let client = waiter.client_info.as_mut()?;
    let encoded = client.label.as_deref()?.strip_prefix(LABEL_MARK)?;
    let (size, rest) = encoded.split_once(' ')?;
    let (count, rest) = rest.split_once(' ')?;
    let (name, label) = rest.split_once(LABEL_MARK)?;

    let pool = (ResourceName::new(name).ok()?, size.parse().ok()?);
    waiter.permits = count.parse().ok();
    client.label = (!label.is_empty()).then(|| label.to_owned());
    Some(pool)
}
