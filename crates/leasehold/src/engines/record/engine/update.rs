//! Applies requests to a copy of a record by the core's rules, without I/O.

use crate::engine::{Operation, Request};
use crate::engines::record::claims::CachedRecord;
use crate::engines::record::pacing::{entry_of, is_waiting_claim};
use leasehold_core::table::{Outcome, Record, RecordReply, RecordRequest, Tokens};
use leasehold_core::{ClaimId, ClaimReply, Grant, Instant, ReleaseMode};

/// The result of applying requests to a record.
#[derive(Default)]
pub(super) struct Update {
    pub(super) record: Record,
    /// The replies to a prefix of the requests.
    pub(super) replies: Vec<RecordReply>,
    /// The indexes of the requests without a line to edit: waiters that were not admitted, and
    /// their withdrawals.
    pub(super) turned_away: Vec<usize>,
    /// The grants to other claims.
    pub(super) grants: Vec<Grant>,
    pub(super) revoked: Vec<ClaimId>,
    /// The waiters that must repeat their request to learn when a new cooldown ends: see
    /// [`Record::waiter_to_notify`].
    pub(super) to_retry: Vec<ClaimId>,
    /// Claims that expect a different number of permits, each with the number in use.
    pub(super) wrong_capacity: Vec<(ClaimId, u32)>,
    /// True if the tokens of another write would allow more grants.
    pub(super) has_more_grants: bool,
}

impl Update {
    /// `admits` returns whether a waiting claim may join the queue or refresh its entry.
    pub(super) fn new(
        record: Record,
        requests: &[Request],
        cached: &CachedRecord,
        admits: impl Fn(&Record, &Request) -> bool,
    ) -> Update {
        let now = cached.stored.now;
        let mut tokens = Tokens::of_next_write();
        let mut update = Update {
            record,
            ..Update::default()
        };

        for request in requests {
            if tokens.is_used_up() {
                break;
            }

            let record = &mut update.record;
            let padded = pad_request(request, cached);
            if is_waiting_claim(request)
                && !admits(record, request)
                && let Some(reply) = reply_without_write(record, now, request, &padded)
            {
                update.turned_away.push(update.replies.len());
                update.replies.push(RecordReply::Claim(reply));
                continue;
            }

            if matches!(request.operation, Operation::Release(_))
                && record.permits_of(request.claim).is_none()
                && cached.slack.is_zero()
            {
                update.turned_away.push(update.replies.len());
            }

            let Outcome {
                reply,
                grants,
                revoked,
            } = record.execute(now, &padded, &mut tokens);

            if matches!(request.operation, Operation::Claim(options) if options.first) {
                let capacity = record.other_capacity(request.want);
                update
                    .wrong_capacity
                    .extend(capacity.map(|capacity| (request.claim, capacity)));
            }

            update
                .to_retry
                .extend(record.waiter_to_notify(padded.operation));
            update.replies.push(reply);
            update.grants.extend(grants);
            update.revoked.extend(revoked);
        }

        // This write has no tokens left. Check on a copy whether another write could grant more.
        if tokens.is_used_up() {
            let mut rest = update.record.clone();
            update.has_more_grants = !rest.settle(now, &mut Tokens::of_next_write()).is_empty();
        }

        update.move_grants_to_replies(requests);
        update
    }

    /// A claim that is about to get a reply needs no notification of its grant.
    ///
    /// A waiter that was turned away keeps its reply even if the other requests become an edit. The
    /// store then makes its own grants, and this copy's tokens mean nothing.
    fn move_grants_to_replies(&mut self, requests: &[Request]) {
        let (replies, turned_away) = (&mut self.replies, &self.turned_away);
        self.grants.retain(|grant| {
            let last = requests
                .iter()
                .rposition(|request| request.claim == grant.claim)
                .filter(|index| !turned_away.contains(index));
            match last.and_then(|index| replies.get_mut(index)) {
                Some(RecordReply::Claim(reply @ ClaimReply::Queued(_))) => {
                    *reply = ClaimReply::Granted(*grant);
                    false
                }
                _ => true,
            }
        });
    }
}

/// The store's clock may be ahead of the cached time by up to `slack`. So that nothing expires
/// early, the lease (`ttl`), the queue entry (`entry_ttl`) and the cooldown (`keep`) are extended
/// by that much.
fn pad_request(request: &Request, cached: &CachedRecord) -> RecordRequest {
    let Request {
        claim,
        want,
        mut terms,
        mut operation,
        ..
    } = *request;

    let slack = cached.slack;
    terms.ttl += slack;
    terms.entry_ttl += slack;
    if let Operation::Release(ReleaseMode::Own { keep }) = &mut operation
        && !keep.is_zero()
    {
        *keep += slack;
    }

    RecordRequest {
        claim,
        want,
        terms,
        operation,
    }
}

/// Replies to a waiting claim that may not join the queue or refresh its entry, by trying its
/// request on a copy of the record. `None` if the claim need not wait.
fn reply_without_write(
    record: &Record,
    now: Instant,
    request: &Request,
    padded: &RecordRequest,
) -> Option<ClaimReply> {
    let outcome = record
        .clone()
        .execute(now, padded, &mut Tokens::of_next_write());
    let RecordReply::Claim(ClaimReply::Queued(blocker)) = outcome.reply else {
        return None;
    };

    // `Busy` tells a claim that it has no queue entry. A claim that still has one must get
    // `Queued`, or it would not remove that entry when it is cancelled.
    let is_queued = entry_of(record, now, request).is_some();
    Some(if is_queued {
        ClaimReply::Queued(blocker)
    } else {
        ClaimReply::Busy(blocker)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::record::store::{Stored, TIME_ZERO};
    use leasehold_core::{ClaimOptions, LeaseTerms, ReqNo, ResourceName};
    use std::assert_matches;
    use std::time::Duration;

    #[test]
    fn waiter_that_was_turned_away_gets_no_pending_token() {
        let [holder, waiter] = [1, 2].map(|serial| ClaimId::new(1, serial));
        let text = format!("1 1\nh {holder} 1 7 0 9000000 0 l 0\nw {waiter} 1 1 0 6000000 0 0\n");
        let record = Record::read(&text, TIME_ZERO, 1).unwrap();
        let terms = LeaseTerms {
            ttl: Duration::from_secs(30),
            lock_delay: Duration::ZERO,
            entry_ttl: Duration::from_secs(6),
            heartbeat_interval: Duration::from_secs(2),
        };
        let heartbeat = Operation::Claim(ClaimOptions {
            no: ReqNo(2),
            first: false,
            wait: true,
            spare: 0,
        });
        let keep = Duration::ZERO;
        let release = Operation::Release(ReleaseMode::Own { keep });
        let name = ResourceName::new("a").unwrap();
        let requests = [(waiter, heartbeat), (holder, release)]
            .map(|(claim, operation)| Request::new(name.clone(), claim, terms, operation));
        let cached = CachedRecord::from_reply(Stored::absent(), (TIME_ZERO, TIME_ZERO));

        let update = Update::new(record, &requests, &cached, |_, _| false);

        assert_eq!(update.turned_away, [0]);
        assert_matches!(update.replies[0], RecordReply::Claim(ClaimReply::Queued(_)));
        assert_matches!(update.grants[..], [Grant { claim, .. }] if claim == waiter);
    }
}
