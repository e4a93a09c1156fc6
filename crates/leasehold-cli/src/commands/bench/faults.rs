//! The schedule of the faults in a sale: first kills, then pauses, evenly spaced.

use super::shop::Buyer;
use leasehold::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// A failure of a process while one of its buyers holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The process is killed.
    Kill,
    /// The process is paused, and resumed later.
    PausedProcess,
}

/// The pending faults, and the current pauses.
#[derive(Debug)]
pub struct FaultPlan {
    /// Each fault, with the number of sales after which it hits the next holder.
    to_come: VecDeque<(u64, InjectedFault)>,
    paused: Vec<PausedProcess>,
    ttl: Duration,
}

/// A process that was paused with SIGSTOP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PausedProcess {
    /// The buyer that holds the lock.
    pub buyer: Buyer,
    /// When the pause started.
    pub since: Instant,
    /// The number of sales before the pause.
    pub sold: u64,
}

impl FaultPlan {
    /// Spreads `kills` and `pauses` evenly over the sale of `stock` items.
    pub fn new(kills: u32, pauses: u32, stock: u64, ttl: Duration) -> FaultPlan {
        let count = u64::from(kills + pauses);
        let kinds = (0..kills)
            .map(|_| InjectedFault::Kill)
            .chain((0..pauses).map(|_| InjectedFault::PausedProcess));
        let to_come =
            kinds.zip(1..).map(|(fault, number)| (number * stock / (count + 1), fault)).collect();
        FaultPlan { to_come, paused: Vec::new(), ttl }
    }

    /// Returns the fault, if one is due, for the buyer that is about to make the next sale.
    pub fn next(&mut self, sold: u64) -> Option<InjectedFault> {
        let (after, fault) = *self.to_come.front()?;
        (sold >= after).then(|| {
            self.to_come.pop_front();
            fault
        })
    }

    /// Records that a process was paused.
    pub fn pause(&mut self, pause: PausedProcess) {
        self.paused.push(pause);
    }

    /// Returns a buyer whose pause has outlasted the TTL and a sale by another buyer. If no buyer
    /// can sell because the lock never expires, the pause ends after `limit`.
    pub fn next_to_go_on(&mut self, now: Instant, sold: u64, at_most: Duration) -> Option<Buyer> {
        let is_due = |pause: &PausedProcess| {
            let lasted = now.since(pause.since);
            (lasted > self.ttl * 5 / 4 && sold > pause.sold) || lasted > at_most
        };
        let at = self.paused.iter().position(is_due)?;
        Some(self.paused.swap_remove(at).buyer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(1);

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn every_fault_comes_before_the_last_sale() {
        for (kills, pauses, stock) in [(2, 1, 200), (2, 1, 1), (1, 0, 7), (5, 5, 3)] {
            let mut plan = FaultPlan::new(kills, pauses, stock, TTL);
            let mut seen = Vec::new();
            for sold in 0..stock {
                seen.extend(std::iter::from_fn(|| plan.next(sold)));
            }
            let expected = (0..kills)
                .map(|_| InjectedFault::Kill)
                .chain((0..pauses).map(|_| InjectedFault::PausedProcess));
            assert_eq!(seen, expected.collect::<Vec<_>>(), "{kills} {pauses} {stock}");
        }
    }

    #[test]
    fn a_pause_lasts_beyond_the_ttl_and_until_others_have_sold() {
        let long = Duration::from_secs(5);
        let mut plan = FaultPlan::new(0, 1, 10, TTL);
        plan.pause(PausedProcess { buyer: (2, 3), since: at(0), sold: 4 });
        assert_eq!(plan.next_to_go_on(at(1_000), 9, long), None);
        assert_eq!(plan.next_to_go_on(at(3_000), 4, long), None);
        assert_eq!(plan.next_to_go_on(at(3_000), 5, long), Some((2, 3)));
        assert_eq!(plan.next_to_go_on(at(9_000), 5, long), None);
        plan.pause(PausedProcess { buyer: (1, 1), since: at(0), sold: 4 });
        assert_eq!(plan.next_to_go_on(at(5_001), 4, long), Some((1, 1)));
    }
}
