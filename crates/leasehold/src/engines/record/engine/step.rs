//! The decisions of [`apply`](super::apply), as pure functions.

/// What to do with requests that were applied to a copy of their record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Read the record, and start again.
    Read,
    /// Reply without a write.
    Reply,
    /// Let the store edit the record, and swap if it cannot.
    Edit,
    Swap,
}

/// What the next step depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct StepFacts {
    pub(super) changes_record: bool,
    /// True if the record did not come from the store during this request.
    pub(super) is_cached: bool,
    /// True if the record takes edits.
    pub(super) is_open: bool,
    /// True if a swap is cheaper than an edit, provided that it succeeds.
    pub(super) prefers_swap: bool,
    pub(super) has_conflicted: bool,
}

pub(super) fn next_step(facts: StepFacts) -> Step {
    if !facts.changes_record {
        // Without a write, nothing would show that a cached record is outdated.
        return if facts.is_cached {
            Step::Read
        } else {
            Step::Reply
        };
    }

    if facts.is_open && (facts.has_conflicted || !facts.prefers_swap) {
        return Step::Edit;
    }
    Step::Swap
}

/// Why requests were written by a swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SwapReason {
    EditNotTried,
    EditImpossible,
    NoConnectionForEdit,
}

/// How to continue after a swap has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    AtOnce,
    /// Stop the other clients' edits first, among which no swap succeeds.
    AfterPause,
    /// Let the holders write first.
    AfterBackoff,
}

/// `is_open` describes the record that the conflict has returned.
pub(super) fn retry_after_conflict(reason: SwapReason, is_open: bool, may_back_off: bool) -> Retry {
    match reason {
        SwapReason::EditNotTried if is_open => Retry::AtOnce,
        SwapReason::EditImpossible if is_open => Retry::AfterPause,
        _ if may_back_off => Retry::AfterBackoff,
        _ => Retry::AtOnce,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_edited_where_possible() {
        for (changes_record, is_cached, is_open, prefers_swap, has_conflicted, step) in [
            (false, false, true, false, false, Step::Reply),
            (false, true, true, false, false, Step::Read),
            (true, true, false, false, false, Step::Swap),
            (true, false, false, false, true, Step::Swap),
            (true, true, true, false, false, Step::Edit),
            (true, false, true, true, false, Step::Swap),
            (true, false, true, true, true, Step::Edit),
        ] {
            let facts = StepFacts {
                changes_record,
                is_cached,
                is_open,
                prefers_swap,
                has_conflicted,
            };

            assert_eq!(next_step(facts), step, "{facts:?}");
        }
    }

    #[test]
    fn only_an_unavoidable_swap_pauses_edits() {
        use SwapReason::{EditImpossible, EditNotTried, NoConnectionForEdit};

        for (reason, is_open, may_back_off, retry) in [
            (EditNotTried, true, true, Retry::AtOnce),
            (EditNotTried, false, true, Retry::AfterBackoff),
            (EditNotTried, false, false, Retry::AtOnce),
            (EditImpossible, true, true, Retry::AfterPause),
            (EditImpossible, false, true, Retry::AfterBackoff),
            (NoConnectionForEdit, true, true, Retry::AfterBackoff),
            (NoConnectionForEdit, true, false, Retry::AtOnce),
        ] {
            let chosen = retry_after_conflict(reason, is_open, may_back_off);

            assert_eq!(chosen, retry, "{reason:?}, {is_open}, {may_back_off}");
        }
    }
}
