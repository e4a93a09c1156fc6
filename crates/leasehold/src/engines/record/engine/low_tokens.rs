//! Discards a grant whose token shows that the store's counter has gone back, as after a restore.
//!
//! A SQL client raises the counter when it connects. One that stays connected would get low tokens,
//! which a fence rejects. So it raises the counter here, and has the driver release the grant and make
//! a new claim. The old claim cannot ask again, since no claim is sent after its release.
//! If the counter cannot be raised far enough, as on etcd, the acquire fails.

use super::locks::Locks;
use crate::engine::{Operation, Reply, Request};
use crate::error::Error;
use leasehold_core::{ClaimReply, Grant, Instant, LeaseSpan, RequestError};
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct LowTokens {
    /// Locked during a raise, so that the grants of one batch share it.
    last_raise: tokio::sync::Mutex<Option<Raise>>,
}

#[derive(Clone, Copy, Debug)]
struct Raise {
    finished_at: Instant,
    /// A version that all later writes exceed.
    version: u64,
}

impl LowTokens {
    /// Returns the reply for a grant whose token is below the version `seen`.
    pub(super) async fn resolve(
        &self,
        locks: &Locks,
        request: &Request,
        grant: Grant,
        seen: u64,
    ) -> Reply {
        let refuse = |error: Error| {
            let error = error.with_engine(locks.properties.name);
            // The store has the grant, which must be released.
            request.refuse(error.with_unknown_outcome())
        };

        let raising = locks
            .runtime
            .timeout_at(request.deadline, self.raise(locks));
        let version = match raising.await {
            Some(Ok(version)) => version,
            Some(Err(error)) => return refuse(error),
            None => return refuse(Error::unanswered()),
        };

        if version < seen {
            return refuse(fallen_tokens_error(grant, seen));
        }
        locks.claims.versions.forget();

        if !matches!(request.operation, Operation::Claim(options) if options.wait) {
            return refuse(Error::low_token());
        }

        // A waiter releases a grant that has expired, and starts again as a new claim.
        let bound = LeaseSpan::FromSend(Duration::ZERO);
        Reply::Claim(Ok(ClaimReply::Granted(Grant { bound, ..grant })))
    }

    /// Returns a version that all later writes exceed. Fails only in an outage.
    async fn raise(&self, locks: &Locks) -> Result<u64, Error> {
        let noticed_at = locks.runtime.now();
        let mut last_raise = self.last_raise.lock().await;
        if let Some(raise) = *last_raise
            && raise.finished_at > noticed_at
        {
            return Ok(raise.version);
        }

        let raised = locks.store.raise_counter().await;
        let version = match raised.map_err(Error::after_connect) {
            Ok(version) => version,
            Err(error) if error.is_permanent() => 0,
            Err(error) => return Err(error),
        };

        *last_raise = Some(Raise {
            finished_at: locks.runtime.now(),
            version,
        });
        Ok(version)
    }
}

/// Permanent, since a waiter that repeated its claim would keep the lock from all others.
fn fallen_tokens_error(grant: Grant, seen: u64) -> Error {
    Error::config(format!(
        "tokens have fallen from {seen} to {}, as after a restore, so fences would reject this holder: raise the store's counter, for which a database needs a correct clock; or reset the fences, and restart this process",
        grant.token.counter()
    ))
}
