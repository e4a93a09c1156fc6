//! The messages that a write sends to the clients whose claims it affects.

use crate::engine::Event;
use leasehold_core::{ClaimId, Grant, LeaseSpan, ReqNo, Token};
use std::collections::BTreeMap;

/// Notifies a client of a write's effect on one of its claims.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Notification {
    pub(crate) client: u64,
    /// The message without its last field, the token. That is known only once the write has its
    /// version, so the store or the receiver appends it.
    pub(crate) message: String,
    /// The token's offset from the version of the write.
    pub(crate) token_offset: u64,
}

impl Notification {
    /// Returns, for each client, the lines that `Claims::on_notifications` takes.
    pub(crate) fn group_by_client(notifications: &[Notification]) -> BTreeMap<u64, String> {
        let mut clients: BTreeMap<u64, String> = BTreeMap::new();
        for Notification {
            client,
            message,
            token_offset,
        } in notifications
        {
            clients
                .entry(*client)
                .or_default()
                .push_str(&format!("{message}{token_offset}\n"));
        }

        clients
    }

    /// Tells a waiter that it was granted the lock. Its lease counts from the numbered request that
    /// last refreshed its queue entry. `None` for a grant that did not come from the queue.
    pub(crate) fn granted(grant: &Grant, token_offset: u64) -> Option<Notification> {
        let LeaseSpan::FromClaim(ReqNo(number)) = grant.bound else {
            return None;
        };

        Some(Notification {
            client: grant.claim.client(),
            message: format!("g {} {number} ", grant.claim),
            token_offset,
        })
    }

    pub(crate) fn revoked(claim: ClaimId) -> Notification {
        Notification {
            client: claim.client(),
            message: format!("r {claim} "),
            token_offset: 0,
        }
    }

    pub(crate) fn retry(claim: ClaimId) -> Notification {
        Notification {
            client: claim.client(),
            message: format!("a {claim} "),
            token_offset: 0,
        }
    }

    /// Tells the first waiter of a hot mutex to extend its entry.
    pub(crate) fn next_in_line(claim: ClaimId) -> Notification {
        Notification {
            client: claim.client(),
            message: format!("n {claim} "),
            token_offset: 0,
        }
    }

    /// Parses a message with its token. `None` if it is malformed or from a newer version. The
    /// kinds are `g` (granted), `r` (revoked), `a` (ask again) and `n` (next in line).
    pub(crate) fn parse(text: &str) -> Option<Event> {
        let mut fields = text.split(' ');
        let kind = fields.next()?;
        let claim = fields.next()?.parse().ok()?;

        match kind {
            "g" => {
                let bound = LeaseSpan::FromClaim(ReqNo(fields.next()?.parse().ok()?));
                let token = Token::new(0, fields.next()?.parse().ok()?)?;
                Some(Event::Granted(Grant {
                    claim,
                    token,
                    spare: 0,
                    bound,
                }))
            }
            "r" => Some(Event::Revoked(claim)),
            "a" => Some(Event::AskAgain(claim)),
            "n" => Some(Event::NextInLine(claim)),
            _ => None,
        }
    }
}
