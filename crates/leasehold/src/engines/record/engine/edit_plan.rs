//! Converts requests to the lines of an edit, and the edited record to their replies.

use crate::engine::{Operation, Reply, Request};
use leasehold_core::table::{EditAction, HoldState, LineEdit, Record, Tokens};
use leasehold_core::{
    ClaimReply, Grant, Instant, LeaseSpan, ReleaseMode, ReleaseReply, RenewReply, Renewed,
};
use std::time::Duration;

/// `permits` are those of the claim's line, if it has one. `None` if the request needs a swap.
pub(super) fn line_of(request: &Request, capacity: u32, permits: Option<u32>) -> Option<LineEdit> {
    let wanted = request.want.permits_of(capacity);
    let mut no = request.number;
    let is_other_kind = match capacity {
        1 => request.want.capacity() > 1,
        _ => request.want.is_other_kind(capacity),
    };

    let action = match (request.operation, permits) {
        (Operation::Claim(options), _) if !is_other_kind => {
            no = options.no;
            match permits {
                None if options.wait => EditAction::Join,
                None if options.first => EditAction::Try,
                Some(permits) if permits == wanted && options.wait => EditAction::Repeat,
                _ => return None,
            }
        }
        (
            Operation::Renew {
                detached: false,
                tokens: 0,
            },
            Some(held),
        ) if held <= wanted => EditAction::Renew,
        (
            Operation::Release(ReleaseMode::Own {
                keep: Duration::ZERO,
            }),
            Some(_),
        ) => EditAction::Leave,
        _ => return None,
    };

    Some(LineEdit {
        action,
        claim: request.claim,
        permits: permits.unwrap_or(wanted),
        no,
        terms: request.terms,
    })
}

/// Returns the longest prefix of these lines that can share an edit.
pub(super) fn combine(candidates: impl Iterator<Item = LineEdit>) -> Vec<LineEdit> {
    let mut lines: Vec<LineEdit> = Vec::new();
    let mut tokens = 0;

    for line in candidates {
        // A store grants only once, so a non-blocking claim would hold up a smaller one behind it.
        let is_in_the_way = |earlier: &LineEdit| {
            earlier.claim == line.claim
                || earlier.action == EditAction::Try && earlier.permits > line.permits
        };
        tokens += u32::from(line.action.is_claim());

        if tokens > Tokens::PER_WRITE || lines.iter().any(is_in_the_way) {
            break;
        }
        lines.push(line);
    }
    lines
}

/// A grant or a renewal counts only if the record that the store has returned names the claim.
///
/// `has_takes` is true if the edit was [applied with takes](leasehold_core::table::Edit::apply_with_takes).
/// A later swap may then have granted to its waiter, which must confirm that grant.
pub(super) fn reply_to(line: &LineEdit, edited: &Record, now: Instant, has_takes: bool) -> Reply {
    let may_wait = has_takes && line.action != EditAction::Try;
    let mut holds = edited.holds.iter();
    let hold = holds
        .find(|hold| hold.claim == line.claim && hold.state == HoldState::Live)
        .filter(|hold| !may_wait || hold.changes > 0);
    let bound = LeaseSpan::FromSend(line.terms.ttl);

    match (line.action, hold) {
        (EditAction::Leave, _) => Reply::Release(Ok(ReleaseReply::Released)),
        (EditAction::Renew, None) => Reply::Renew(Ok(RenewReply::Lost)),
        (EditAction::Renew, Some(_)) => Reply::Renew(Ok(RenewReply::Renewed(Renewed {
            bound,
            block: None,
            others_wait: !edited.queue.is_empty(),
        }))),
        (_, Some(hold)) => Reply::Claim(Ok(ClaimReply::Granted(Grant {
            claim: line.claim,
            token: hold.token,
            spare: 0,
            bound,
        }))),
        (EditAction::Try, None) => Reply::Claim(Ok(ClaimReply::Busy(edited.blocker(now)))),
        (_, None) => Reply::Claim(Ok(ClaimReply::Queued(edited.blocker(now)))),
    }
}
