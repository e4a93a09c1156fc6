//! The spans `leasehold.acquire` and `leasehold.hold` (feature `tracing`).

use crate::driver::{ActiveHold, LockSpec, WaitLimit};
use crate::error::Error;
use crate::observers::outcome_labels;
use crate::outcome::LossReason;
use leasehold_core::{PermitRequest, Released};
use std::sync::Arc;
use std::time::Duration;
use tracing::field::Empty;
use tracing::{Span, info_span};

/// Creates an acquire or hold span, as a child of the caller's current span.
macro_rules! lock_span {
    ($name:literal, $spec:expr) => {
        info_span!(
            target: "leasehold",
            $name,
            "leasehold.lock.name" = $spec.resource.as_str(),
            "leasehold.lock.kind" = lock_kind($spec.permits),
            "leasehold.token" = Empty,
            "leasehold.outcome" = Empty,
            "leasehold.loss.reason" = Empty,
            "otel.status_code" = Empty,
            "error.type" = Empty,
        )
    };
}

/// The span of an acquire. Its outcome is `cancelled` if it is dropped unfinished.
pub(crate) struct AcquireSpan {
    span: Span,
    outcome: &'static str,
}

impl AcquireSpan {
    pub(crate) fn start(spec: &LockSpec) -> AcquireSpan {
        AcquireSpan {
            span: lock_span!("leasehold.acquire", spec),
            outcome: "cancelled",
        }
    }

    /// Ends the span. After a grant, returns the span of the hold.
    pub(crate) fn finish(
        mut self,
        spec: &LockSpec,
        limit: WaitLimit,
        result: &Result<Option<Arc<ActiveHold>>, Error>,
    ) -> Option<Span> {
        self.outcome = match (result, limit) {
            (Ok(Some(_)), _) => "granted",
            (Ok(None), WaitLimit::Once | WaitLimit::Probe(_) | WaitLimit::For(Duration::ZERO)) => {
                "held"
            }
            (Ok(None), _) => "timeout",
            (Err(error), _) => {
                mark_failed(&self.span, outcome_labels::error_label(error.kind()));
                outcome_labels::error_label(error.kind())
            }
        };

        // A string, since a token may exceed an exporter's integer range.
        let token = result.as_ref().ok()?.as_ref()?.token.as_u64().to_string();
        let hold = lock_span!("leasehold.hold", spec);
        for span in [&self.span, &hold] {
            span.record("leasehold.token", token.as_str());
        }
        Some(hold)
    }
}

impl Drop for AcquireSpan {
    fn drop(&mut self) {
        self.span.record("leasehold.outcome", self.outcome);
    }
}

/// Records how a hold ended. It also counts as lost if only the reply to its release shows that.
pub(crate) fn record_hold_outcome(span: &Span, hold: &ActiveHold) {
    let state = hold.lock();
    let loss = match (state.lost, &state.released) {
        (Some(LossReason::Ended), _) => Some("max_hold"),
        (Some(reason), _) => Some(outcome_labels::loss_label(reason)),
        (None, Some(Released::Expired)) => Some("expired"),
        (None, Some(Released::Gone | Released::Taken(_))) => Some("store"),
        (None, _) => None,
    };
    let outcome = if state.detached {
        "detached"
    } else {
        "released"
    };
    // Unlock before recording, since the subscriber is user code.
    drop(state);

    span.record("leasehold.outcome", loss.map_or(outcome, |_| "lost"));
    if let Some(reason) = loss {
        span.record("leasehold.loss.reason", reason);
        mark_failed(span, reason);
    }
}

/// Records no error message, since that may contain a host name.
fn mark_failed(span: &Span, cause: &'static str) {
    span.record("otel.status_code", "ERROR")
        .record("error.type", cause);
}

/// The total number of permits tells the kinds apart: a read-write lock always has `READERS`.
fn lock_kind(request: PermitRequest) -> &'static str {
    match request.capacity() {
        1 => "mutex",
        PermitRequest::READERS if request.is_exclusive() => "write",
        PermitRequest::READERS => "read",
        _ => "semaphore",
    }
}
