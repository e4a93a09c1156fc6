//! Detects holders that believe they hold a lock at the same time, and non-increasing tokens.

use leasehold::Instant;

/// Checks all holds of one lock, in the order in which they started.
#[derive(Debug, Default)]
pub struct OverlapCheck {
    open: Vec<OpenHold>,
    max_token: Option<u64>,
    last_id: u64,
    /// How often a hold started while another holder still believed that it held the lock.
    pub overlaps: u64,
    /// How often a token was not greater than all earlier ones.
    pub out_of_order: u64,
}

#[derive(Debug)]
struct OpenHold {
    id: u64,
    /// When later holds started. Whether they overlap is only known once this hold ends.
    later_starts: Vec<Instant>,
}

impl OverlapCheck {
    /// Records the start of a hold and its token. Returns an id for [`OverlapCheck::leave`].
    pub fn enter(&mut self, at: Instant, token: Option<u64>) -> u64 {
        for other in &mut self.open {
            other.later_starts.push(at);
        }

        if token.is_some() && token <= self.max_token {
            self.out_of_order += 1;
        }
        self.max_token = self.max_token.max(token);

        self.last_id += 1;
        self.open.push(OpenHold {
            id: self.last_id,
            later_starts: Vec::new(),
        });
        self.last_id
    }

    /// Records the end of a hold whose holder believed that it held the lock until `until`.
    pub fn leave(&mut self, id: u64, until: Instant) {
        let Some(index) = self.open.iter().position(|hold| hold.id == id) else {
            return;
        };

        let hold = self.open.swap_remove(index);
        self.overlaps += hold.later_starts.iter().filter(|at| **at < until).count() as u64;
    }
}

/// A hold as its holder saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BelievedHold {
    /// When the hold started.
    pub from: Instant,
    /// When the hold ended.
    pub until: Instant,
    /// The fencing token, if the lock has any.
    pub token: Option<u64>,
}

/// Checks these holds against each other.
pub fn check_holds(mut holds: Vec<BelievedHold>) -> OverlapCheck {
    holds.sort_by_key(|hold| hold.from);

    let mut check = OverlapCheck::default();
    let mut open: Vec<(Instant, u64)> = Vec::new();
    for hold in holds {
        open.retain(|&(until, id)| {
            let is_open = until > hold.from;
            if !is_open {
                check.leave(id, until);
            }
            is_open
        });
        open.push((hold.until, check.enter(hold.from, hold.token)));
    }

    for (until, id) in open {
        check.leave(id, until);
    }
    check
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn violations(holds: &[(u64, u64, u64)]) -> (u64, u64) {
        let check = check_holds(
            holds
                .iter()
                .map(|&(from, until, token)| BelievedHold {
                    from: at(from),
                    until: at(until),
                    token: Some(token),
                })
                .collect(),
        );
        (check.overlaps, check.out_of_order)
    }

    #[test]
    fn sequential_holds_do_not_overlap() {
        assert_eq!(violations(&[(0, 5, 1), (5, 9, 2), (20, 30, 7)]), (0, 0));
    }

    #[test]
    fn each_pair_of_concurrent_holds_is_counted() {
        assert_eq!(violations(&[(0, 10, 1), (9, 20, 2)]), (1, 0));
        assert_eq!(
            violations(&[(0, 100, 1), (10, 20, 2), (30, 40, 3), (35, 50, 4)]),
            (4, 0)
        );
    }

    #[test]
    fn non_increasing_token_is_counted() {
        assert_eq!(violations(&[(0, 1, 5), (2, 3, 5)]), (0, 1));
        assert_eq!(violations(&[(2, 3, 4), (0, 1, 5), (4, 5, 6)]), (0, 1));
    }

    #[test]
    fn late_leave_after_known_expiry_is_no_overlap() {
        let mut check = OverlapCheck::default();
        let first = check.enter(at(0), Some(1));
        let second = check.enter(at(50), Some(2));
        check.leave(second, at(60));
        check.leave(first, at(40));
        assert_eq!((check.overlaps, check.out_of_order), (0, 0));
        let third = check.enter(at(70), None);
        check.enter(at(80), None);
        check.leave(third, at(81));
        assert_eq!((check.overlaps, check.out_of_order), (1, 0));
    }
}
