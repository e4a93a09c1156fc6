//! Renewals outside a claim's state machine: for detached holds and for downgrades.

use super::Driver;
use super::acquire::{LockSpec, PoolRole};
use super::hold::ActiveHold;
use crate::engine::{Operation, Request};
use crate::error::Error;
use leasehold_core::{
    Confirmation, HoldPolicy, LeaseTerms, PermitRequest, RenewReply, ResourceName,
};

impl Driver {
    /// Returns the permit request of a renewal that keeps all permits. On an engine without
    /// permits, every hold is a mutex.
    pub(crate) fn all_held_permits(&self) -> PermitRequest {
        if self.engine.capabilities().permits {
            PermitRequest::AS_HELD
        } else {
            PermitRequest::MUTEX
        }
    }

    /// Returns what the grants of a lock with this policy wait for.
    pub(crate) fn confirmation(
        &self,
        resource: &ResourceName,
        policy: &HoldPolicy,
    ) -> Confirmation {
        self.engine
            .confirmation(resource)
            .overridden_by(policy.durability)
    }

    pub(super) fn confirmation_for(&self, spec: &LockSpec) -> Confirmation {
        match spec.pool_role {
            Some(PoolRole::Queue(_)) => Confirmation::None,
            _ => self.confirmation(&spec.resource, &spec.policy),
        }
    }

    /// Sends a renewal and waits for its reply.
    pub(crate) async fn renew(&self, request: Request) -> Result<RenewReply, Error> {
        let resource = request.resource.clone();
        self.wake(Some(&resource)).await?;
        let reply = self.call(self.engine.by_claim_timeout(), |deadline| {
            self.replies.renew(
                &*self.engine,
                Request {
                    deadline,
                    ..request
                },
            )
        });

        reply.await.map_err(|error| error.with_resource(&resource))
    }

    /// Keeps one permit of a hold, and releases the others.
    pub(crate) async fn downgrade(&self, hold: &ActiveHold) -> Result<(), Error> {
        let spec = &hold.queue.spec;
        let one_permit = PermitRequest::new(1, spec.permits.capacity())
            .filter(|one_permit| !one_permit.is_exclusive());
        let Some(one_permit) = one_permit else {
            let message = "a mutex cannot be downgraded: use a read-write lock or a semaphore";
            return Err(Error::config(message).with_resource(&spec.resource));
        };

        // A downgrade is a renewal for fewer permits than the claim holds. It reserves no tokens
        // for hand-offs inside the client.
        let renewal = Operation::Renew {
            detached: false,
            tokens: 0,
        };
        let request = Request::new(
            spec.resource.clone(),
            hold.claim,
            lease_terms(&spec.policy),
            renewal,
        );

        match self
            .renew(Request {
                want: one_permit,
                ..request
            })
            .await?
        {
            RenewReply::Renewed(_) => {
                hold.lock().permits = one_permit;
                Ok(())
            }
            RenewReply::Lost => {
                Err(Error::lost("the lease was lost").with_resource(&spec.resource))
            }
        }
    }
}

/// Returns the terms that a request carries.
pub(crate) fn lease_terms(policy: &HoldPolicy) -> LeaseTerms {
    LeaseTerms {
        ttl: policy.ttl,
        lock_delay: policy.lock_delay,
        entry_ttl: policy.entry_ttl(),
        heartbeat_interval: policy.heartbeat_interval(),
    }
}
