//! The etcd leases that delete a record some time after its holders have died.

use super::messages::{
    GrantRequest, GrantResponse, KeyValue, LeaseRequest, LeaseResponse, RevokeRequest,
    RevokeResponse,
};
use super::session::{Session, to_error};
use super::{Etcd, value_text};
use crate::engines::record::support::leases::Retention;
use crate::error::Error;
use futures_util::future::join_all;
use leasehold_core::{Instant, ResourceName};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tonic::Status;

/// A record outlives its holders' leases by at least this, so that waiters see the expiry first.
pub(super) const MIN_DELETE_DELAY: Duration = Duration::from_secs(2);

/// An etcd lease that this client's writes share. It is never kept alive: an old leader may revoke
/// leases that a new one has renewed.
pub(super) struct CachedLease {
    id: i64,
    valid_until: Instant,
}

impl Etcd {
    /// Returns the id of an etcd lease that keeps a record for as long as `keep` requires.
    pub(super) async fn lease_for(&self, session: &Session, keep: Retention) -> Result<i64, Error> {
        let duration = match keep {
            Retention::AtLeast(duration) => duration,
            Retention::Exactly(duration) => {
                let ttl = duration.as_secs_f64().ceil() as i64;
                return Ok(grant_lease(session, ttl).await?.id);
            }
        };

        // Rounding up to a power of two lets locks with similar TTLs share one etcd lease.
        let keep_secs =
            ((duration + MIN_DELETE_DELAY).as_secs_f64().ceil() as u64).next_power_of_two();

        let mut lease_cache = self.lease_cache.lock().await;
        let now = self.runtime.now();
        if let Some(cached) = lease_cache
            .get(&keep_secs)
            .filter(|cached| now + Duration::from_secs(keep_secs) <= cached.valid_until)
        {
            return Ok(cached.id);
        }

        // 50 % longer than needed, so that most writes can reuse it.
        let ttl = keep_secs + keep_secs / 2;
        let granted = grant_lease(session, ttl.cast_signed()).await?;
        lease_cache.insert(
            keep_secs,
            CachedLease {
                id: granted.id,
                valid_until: now + Duration::from_secs(ttl),
            },
        );

        Ok(granted.id)
    }

    pub(super) async fn forget_lease(&self, lease: i64) {
        self.lease_cache
            .lock()
            .await
            .retain(|_, cached| cached.id != lease);
    }

    /// Returns a lower bound on the age of a record that has only cooldowns, and zero for all
    /// others. Such a record gets an etcd lease of exactly its remaining cooldown. What is left of
    /// that etcd lease shows the age to a client that has not seen the record before.
    pub(super) async fn cooldown_age(&self, name: &ResourceName, kvs: &[KeyValue]) -> Duration {
        // A record with appended entries has waiters.
        let [record] = kvs else { return Duration::ZERO };
        let retention = value_text(record)
            .ok()
            .and_then(|text| self.leases.retention(name, text));
        let Some(Retention::Exactly(duration)) = retention else {
            return Duration::ZERO;
        };

        let Ok(session) = self.link.session().await else {
            return Duration::ZERO;
        };
        let request = LeaseRequest {
            id: record.lease,
            keys: false,
        };
        let Ok(lease) = time_to_live(&session, request).await else {
            return Duration::ZERO;
        };

        // The server rounds the remaining time down to whole seconds.
        duration.saturating_sub(Duration::from_secs(
            u64::try_from(lease.ttl).unwrap_or(0) + 1,
        ))
    }

    /// Revokes this client's unused etcd leases. Otherwise each short-lived process would leave one
    /// behind for its longest TTL.
    pub(super) async fn revoke_unused_leases(&self) {
        let Ok(session) = self.link.session().await else {
            return;
        };

        let lease_cache = std::mem::take(&mut *self.lease_cache.lock().await);
        // A write that is still in flight may attach a record to one of these etcd leases after the
        // check. Revoking it would then delete that record, perhaps with another client's grant.
        if self.in_flight.load(Ordering::Relaxed) == 0 {
            // A lease that cannot be revoked expires by itself.
            join_all(
                lease_cache
                    .values()
                    .map(|cached| self.revoke_if_unused(&session, cached.id)),
            )
            .await;
        }
    }

    /// Revokes an etcd lease of this client, unless a record is still attached to it.
    async fn revoke_if_unused(&self, session: &Session, id: i64) -> Result<(), Status> {
        let lease = time_to_live(session, LeaseRequest { id, keys: true }).await?;

        // Deleting notifications is safe: their client has seen them, or it repeats its request.
        let inbox_prefix = format!("{}i/", self.prefix);
        if lease
            .keys
            .iter()
            .all(|key| key.starts_with(inbox_prefix.as_bytes()))
        {
            let path = "/etcdserverpb.Lease/LeaseRevoke";
            session
                .call::<_, RevokeResponse>(path, RevokeRequest { id })
                .await?;
        }

        Ok(())
    }
}

pub(super) async fn time_to_live(
    session: &Session,
    request: LeaseRequest,
) -> Result<LeaseResponse, Status> {
    session
        .call("/etcdserverpb.Lease/LeaseTimeToLive", request)
        .await
}

pub(super) async fn grant_lease(session: &Session, ttl: i64) -> Result<GrantResponse, Error> {
    session
        .call("/etcdserverpb.Lease/LeaseGrant", GrantRequest { ttl })
        .await
        .map_err(to_error)
}
