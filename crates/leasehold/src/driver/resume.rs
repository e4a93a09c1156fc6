//! Holds that another client acquired. Their claims never reach the store.

use crate::error::Error;
use leasehold_core::{
    ClaimId, ClaimReply, Grant, Instant, LeaseSpan, ReleaseReply, Reply, Token, Verb,
};

/// A hold that this client has just renewed, and keeps renewing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Resumed {
    pub(crate) claim: ClaimId,
    pub(crate) token: Token,
    /// The deadline after that renewal.
    pub(crate) deadline: Instant,
    /// False while the client that acquired it still uses it.
    pub(crate) is_detached: bool,
    /// True if this client now owns the hold, so that it ends like one that it has acquired.
    pub(crate) is_owned: bool,
}

impl Resumed {
    /// Answers a claim with the lease that is in force, and the release of a hold that is not
    /// owned without effect.
    pub(super) fn answer(self, verb: Verb, now: Instant) -> Option<Reply<Error>> {
        let Resumed { claim, token, deadline, .. } = self;
        let grant =
            Grant { claim, token, spare: 0, bound: LeaseSpan::FromSend(deadline.since(now)) };
        match verb {
            Verb::Claim(_) => Some(Reply::Claim(Ok(ClaimReply::Granted(grant)))),
            Verb::Release { .. } => {
                (!self.is_owned).then_some(Reply::Release(Ok(ReleaseReply::Released)))
            }
            Verb::Renew { .. } => None,
        }
    }
}
