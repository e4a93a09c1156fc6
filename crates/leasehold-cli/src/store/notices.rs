//! Posts notices, from which `top` and the dashboard learn why holds have ended.
//!
//! A *notice* is a fact about a claim, such as that it was lost, which a client publishes through
//! the store. Monitors need it because a lost hold disappears just like a released one.

use crate::os::{now, spawn_local};
use futures_util::FutureExt;
use futures_util::future::join_all;
use leasehold::internal::Notice;
use leasehold::{ClaimId, Client, Guard, Instant, LossReason};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The maximum number of notices for one event. Each costs as much as an acquire and a release.
const MAX_NOTICES: usize = 32;

/// How long posting may delay the exit of this process.
const POST_TIMEOUT: Duration = Duration::from_secs(2);

/// A process posts at most [`MAX_NOTICES`] in the background per interval.
const REFILL_INTERVAL: Duration = Duration::from_secs(5);

/// A rate limit for notices: a flush makes an agent lose thousands of locks at once.
struct NoticeBudget {
    remaining: usize,
    refills_at: Instant,
}

impl NoticeBudget {
    const fn new() -> NoticeBudget {
        NoticeBudget {
            remaining: 0,
            refills_at: Instant::from_nanos(0),
        }
    }

    /// Returns how many of the `wanted` notices may be posted.
    fn take(&mut self, now: Instant, wanted: usize) -> usize {
        if now >= self.refills_at {
            self.remaining = MAX_NOTICES;
            self.refills_at = now + REFILL_INTERVAL;
        }

        let taken = wanted.min(self.remaining);
        self.remaining -= taken;
        taken
    }
}

/// Posts the notices in a local task, and drops those that exceed the rate limit.
pub fn post_in_background(client: Client, mut notices: Vec<Notice>) -> Option<JoinHandle<()>> {
    static BUDGET: Mutex<NoticeBudget> = Mutex::new(NoticeBudget::new());
    let allowed = BUDGET
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .take(now(), notices.len());
    notices.truncate(allowed);
    (!notices.is_empty()).then(|| spawn_local(async move { post(&client, notices).await }))
}

/// Returns the notices for locks that were acquired together, after their holder has lost them.
pub fn for_loss<'g>(guards: impl IntoIterator<Item = &'g Guard>) -> Vec<Notice> {
    let states = guards
        .into_iter()
        .map(|guard| (guard.claim(), guard.lost().now_or_never()));
    loss_notices(&states.collect::<Vec<_>>())
}

/// Returns the notices for a set of locks, given the reason for the loss of each, if it is lost.
///
/// A lost lock gets a notice, unless it was revoked: the revocation posts its own. A lock that is
/// still held gets none if the store lost or revoked another of the set, since it is then released
/// as usual. Otherwise the leases of the set are running out, so it counts as lost too.
fn loss_notices(states: &[(ClaimId, Option<LossReason>)]) -> Vec<Notice> {
    let were_taken = states
        .iter()
        .any(|(_, loss)| matches!(loss, Some(LossReason::Store | LossReason::Revoked)));
    let lost = states
        .iter()
        .filter(|(_, loss)| loss.map_or(!were_taken, |reason| reason != LossReason::Revoked));
    lost.map(|(claim, _)| Notice::Lost(*claim)).collect()
}

/// Posts the notices. Errors are ignored, since no lock depends on a notice.
pub async fn post(client: &Client, notices: Vec<Notice>) {
    let posts = notices.into_iter().take(MAX_NOTICES).map(async |notice| {
        // A notice stays visible for at least 30 s, even if its guard is released at once.
        if let Ok(Some(guard)) = client.publish_notice(notice).await {
            let _ = guard.release().await;
        }
    });
    let _ = timeout(POST_TIMEOUT, join_all(posts)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_rate_limited_and_budget_refills() {
        let mut budget = NoticeBudget::new();
        let start = Instant::from_nanos(1);

        assert_eq!(
            (0..10_000).map(|_| budget.take(start, 1)).sum::<usize>(),
            MAX_NOTICES
        );
        assert_eq!(budget.take(start + REFILL_INTERVAL, 2), 2);
    }

    #[test]
    fn only_lost_locks_get_notice() {
        let [one, two] = [1, 2].map(|serial| ClaimId::new(1, serial));
        let notices_after = |loss| loss_notices(&[(one, loss), (two, None)]);

        assert_eq!(notices_after(None), [one, two].map(Notice::Lost));
        assert_eq!(
            notices_after(Some(LossReason::Ended)),
            [one, two].map(Notice::Lost)
        );
        assert_eq!(notices_after(Some(LossReason::Store)), [Notice::Lost(one)]);
        assert_eq!(notices_after(Some(LossReason::Revoked)), []);
    }
}
