//! Releases: one request to every server, including those that never replied.
//!
//! A server that never replied may still have voted for the claim. The release names the claim's
//! largest *ballot* (the number of a voting round), so that a server also rejects a vote request
//! that arrives after it. A waiter's release also leaves the *gate*, the lock that orders the
//! waiters.

use super::Quorum;
use super::renew::Replies;
use crate::engine::{Reply, Request};
use crate::error::Error;
use futures_util::StreamExt;
use leasehold_core::quorum::Vote;
use leasehold_core::{Blocker, ReleaseMode, ReleaseReply, ResourceName};
use leasehold_wire::quorum::{QuorumKeys, VoteReply, quorum_release};
use leasehold_wire::{Reply as WireReply, forget};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::OwnedRwLockReadGuard;

/// How long to wait for the remaining servers if the others disagree.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(100);

impl Quorum {
    pub(super) fn release(self: &Arc<Quorum>, mut request: Request, mode: ReleaseMode) {
        let keys = QuorumKeys::new(&self.space, &request.resource);
        // `is_own` is false for another client's claim, or a detached one. Its ballot is unknown,
        // so all of its votes are withdrawn.
        let (replies, is_own) = {
            // This mutex ensures that no vote request of the claim is sent after the release.
            let mut claims = self.claims();
            let ballot = claims.get_mut(&request.claim).map(|open| {
                open.latest = request.number;
                open.ballot.unwrap_or(0)
            });

            // Without a ballot, a server would accept a vote that an earlier renewal requests. So
            // that request is dropped, or precedes this one on the driver's connection.
            if ballot.is_none() {
                self.foreign_releases.fetch_add(1, Ordering::Relaxed);
                request.awaited = false;
            }

            let call = quorum_release(&keys, request.claim, ballot, mode);
            (self.broadcast(&request, &call, false), ballot.is_some())
        };
        let left_gate = self.leave_gate(&request, mode);

        let quorum = Arc::clone(self);
        let mut tally = Tally::new(self, request.resource.clone(), replies);
        self.spawn_handler(request.awaited, async move {
            let reply = tally.outcome(&quorum, false).await;
            // The common case needs nothing more: this client's own hold, released without a
            // cooldown (`keep`).
            let is_plain = matches!(mode, ReleaseMode::Own { keep } if keep.is_zero());
            if is_own && is_plain && matches!(reply, Some(Ok(ReleaseReply::Released))) {
                quorum.reply(&request, Reply::Release(Ok(ReleaseReply::Released)));
                return tally.drain(&quorum).await;
            }

            // The rest may need a timer, which the caller's runtime may lack.
            let runtime = quorum.runtime.clone();
            runtime.spawn(async move {
                let mut reply = match reply {
                    Some(reply) => reply,
                    None => tally.await_stragglers(&quorum).await,
                };

                // A waiter has no votes to release, only its queue entry at the gate.
                if !matches!(reply, Ok(ReleaseReply::Released))
                    && let Some(left_gate) = left_gate
                    && left_gate.await
                {
                    reply = Ok(ReleaseReply::Released);
                }

                if matches!(reply, Ok(ReleaseReply::Released)) {
                    quorum.update_registries(&request, mode, is_own).await;
                }

                quorum.reply(&request, Reply::Release(reply));
                tally.drain(&quorum).await;
            });
        });
    }

    /// Updates the *registries*, from which `list` learns of a client's claims, after a release.
    async fn update_registries(&self, request: &Request, mode: ReleaseMode, is_own: bool) {
        match mode {
            // Lets `list` find the `min_hold` cooldown. A failure here does not fail the release.
            ReleaseMode::Own { keep } if !keep.is_zero() => {
                drop(self.register_detached(request, keep).await)
            }
            ReleaseMode::Own { .. } | ReleaseMode::RevokeNow if !is_own => {
                // The client that made the claim may have exited.
                drop(self.broadcast(
                    request,
                    &forget(&self.space, request.claim.client(), Some(request.claim)),
                    false,
                ));
            }
            _ => {}
        }
    }
}

/// Counts the servers' replies to one release.
struct Tally {
    resource: ResourceName,
    replies: Replies,
    released: usize,
    free: usize,
    holders: Vec<Blocker>,
    errors: Vec<Error>,
    /// Makes a closing engine wait for these replies.
    _pending: Option<OwnedRwLockReadGuard<()>>,
}

impl Tally {
    fn new(quorum: &Quorum, resource: ResourceName, replies: Replies) -> Tally {
        Tally {
            resource,
            replies,
            released: 0,
            free: 0,
            holders: Vec::new(),
            errors: Vec::new(),
            _pending: Arc::clone(&quorum.pending_releases).try_read_owned().ok(),
        }
    }

    /// Waits until a majority determines the outcome of the release. Returns `None` if a majority
    /// has replied without agreeing, unless it must wait for `all` servers.
    async fn outcome(&mut self, quorum: &Quorum, all: bool) -> Option<Result<ReleaseReply, Error>> {
        loop {
            let replied = self.released + self.free + self.holders.len();
            if replied >= quorum.majority() {
                let reply = self.agreed_reply(quorum.majority());
                if reply.is_some() || !all {
                    return reply.map(Ok);
                }
            }

            let Some((_, reply)) = self.replies.next().await else {
                // If no claim has a majority, none holds the lock.
                let reply = if replied >= quorum.majority() {
                    Ok(ReleaseReply::Absent)
                } else {
                    Err(quorum.no_majority(&self.errors))
                };
                return Some(reply);
            };

            self.detect_waiters(quorum, &reply);
            match reply {
                // 1 means released, and 4 that another claim also waits: see `quorum_release.lua`.
                Ok(WireReply::Int(1 | 4)) => self.released += 1,
                Ok(reply) => match VoteReply::read(&reply) {
                    Ok(VoteReply::Vote(Vote::Held(holder))) => self.holders.push(holder),
                    _ => self.free += 1,
                },
                Err(error) => self.errors.push(error),
            }
        }
    }

    /// Returns the outcome, if the replies of a majority determine it.
    ///
    /// One server that has released a vote suffices for `Released`. The claim's votes were on a
    /// majority too, but the two majorities may share only one server.
    fn agreed_reply(&self, majority: usize) -> Option<ReleaseReply> {
        let is_common = |holder: &&Blocker| {
            self.holders
                .iter()
                .filter(|other| other.by == holder.by)
                .count()
                >= majority
        };

        if self.released > 0 {
            return Some(ReleaseReply::Released);
        }

        let taken = self
            .holders
            .iter()
            .find(is_common)
            .map(|holder| ReleaseReply::Taken(*holder));
        taken.or((self.free >= majority).then_some(ReleaseReply::Absent))
    }

    /// Only the gate's server reports that another claim waits. It replies 4 (released) or 5
    /// (already free) then.
    fn detect_waiters(&self, quorum: &Quorum, reply: &Result<WireReply, Error>) {
        if matches!(reply, Ok(WireReply::Int(4 | 5))) {
            quorum.mark_contended(&self.resource);
        }
    }

    /// Awaits the remaining servers. This is not optional: if a server has not cached the script,
    /// the release is only resent when its reply is polled.
    async fn drain(&mut self, quorum: &Quorum) {
        while let Some((_, reply)) = self.replies.next().await {
            self.detect_waiters(quorum, &reply);
        }
    }

    /// Briefly waits for the remaining servers after a majority has disagreed. None of that
    /// majority had a vote for the claim, so after the timeout the reply is `Taken` or `Absent`.
    async fn await_stragglers(&mut self, quorum: &Quorum) -> Result<ReleaseReply, Error> {
        let outcome = quorum
            .runtime
            .timeout_at(
                quorum.runtime.now() + STRAGGLER_TIMEOUT,
                self.outcome(quorum, true),
            )
            .await
            .flatten();

        outcome.unwrap_or_else(|| {
            Ok(self
                .holders
                .first()
                .copied()
                .map_or(ReleaseReply::Absent, ReleaseReply::Taken))
        })
    }
}
