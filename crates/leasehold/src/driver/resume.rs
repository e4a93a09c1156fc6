//! Holds that another client acquired. Their claim requests never reach the store.

use crate::engine::{AdoptedHold, Engine, Operation, Request};
use crate::error::Error;
use leasehold_core::{
    ClaimId, ClaimReply, Grant, Instant, LeaseSpan, LeaseTerms, PermitRequest, ReleaseReply, Reply,
    ResourceName, Token, Verb,
};

/// A hold that this client has just renewed, and keeps renewing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ResumedHold {
    pub(crate) claim: ClaimId,
    pub(crate) token: Token,
    /// The deadline after that renewal.
    pub(crate) deadline: Instant,
    /// False while the client that acquired it still uses it.
    pub(crate) is_detached: bool,
    /// Its permits; `None` if the lock is a plain mutex.
    pub(crate) permits: Option<PermitRequest>,
}

impl ResumedHold {
    /// Lets the engine restore the hold after a loss of data. A live hold's own client does that.
    pub(super) fn announce(self, engine: &dyn Engine, resource: &ResourceName, terms: LeaseTerms) {
        if !self.is_detached {
            return;
        }

        let renewal = Operation::Renew {
            detached: true,
            tokens: 0,
        };
        engine.adopt(AdoptedHold {
            renewal: Request::new(resource.clone(), self.claim, terms, renewal),
            token: self.token,
            permits: self.permits,
        });
    }

    /// Replies without the store: grants a claim with the current lease, and confirms a release
    /// without executing it.
    pub(super) fn local_reply(self, verb: Verb, now: Instant) -> Option<Reply<Error>> {
        let ResumedHold {
            claim,
            token,
            deadline,
            ..
        } = self;
        let grant = Grant {
            claim,
            token,
            spare: 0,
            bound: LeaseSpan::FromSend(deadline.since(now)),
        };

        match verb {
            Verb::Claim(_) => Some(Reply::Claim(Ok(ClaimReply::Granted(grant)))),
            Verb::Release { .. } => Some(Reply::Release(Ok(ReleaseReply::Released))),
            Verb::Renew { .. } => None,
        }
    }
}
