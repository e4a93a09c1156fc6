//! The schedule of the faults in a sale: first kills, then pauses, evenly spaced.
//!
//! The schedule counts sold items, not time.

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
    Pause,
}

/// The pending faults, and the current pauses.
#[derive(Debug)]
pub struct FaultPlan {
    /// Each fault, with the number of sales after which it hits the next holder.
    pending: VecDeque<(u64, InjectedFault)>,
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
            .chain((0..pauses).map(|_| InjectedFault::Pause));
        let pending = kinds
            .zip(1..)
            .map(|(fault, number)| (number * stock / (count + 1), fault))
            .collect();

        FaultPlan {
            pending,
            paused: Vec::new(),
            ttl,
        }
    }

    /// Returns the first pending fault, whether or not it is due.
    pub fn upcoming(&self) -> Option<InjectedFault> {
        self.pending.front().map(|(_, fault)| *fault)
    }

    /// Returns the fault, if one is due, for the buyer that is about to make the next sale.
    pub fn next_fault(&mut self, sold: u64) -> Option<InjectedFault> {
        let (due_after, fault) = *self.pending.front()?;
        (sold >= due_after).then(|| {
            self.pending.pop_front();
            fault
        })
    }

    /// Records that a process was paused.
    pub fn pause(&mut self, pause: PausedProcess) {
        self.paused.push(pause);
    }

    /// Returns a buyer whose pause has outlasted the TTL and a sale by another buyer. If no buyer
    /// can sell because the lock never expires, the pause ends after `limit`.
    pub fn next_to_resume(&mut self, now: Instant, sold: u64, limit: Duration) -> Option<Buyer> {
        let is_due = |pause: &PausedProcess| {
            let elapsed = now.since(pause.since);
            (elapsed > self.ttl * 5 / 4 && sold > pause.sold) || elapsed > limit
        };
        let index = self.paused.iter().position(is_due)?;
        Some(self.paused.swap_remove(index).buyer)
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
    fn every_fault_is_injected_before_last_sale() {
        for (kills, pauses, stock) in [(2, 1, 200), (2, 1, 1), (1, 0, 7), (5, 5, 3)] {
            let mut plan = FaultPlan::new(kills, pauses, stock, TTL);
            let mut injected = Vec::new();
            for sold in 0..stock {
                injected.extend(std::iter::from_fn(|| plan.next_fault(sold)));
            }
            let expected = (0..kills)
                .map(|_| InjectedFault::Kill)
                .chain((0..pauses).map(|_| InjectedFault::Pause));
            assert_eq!(
                injected,
                expected.collect::<Vec<_>>(),
                "{kills} {pauses} {stock}"
            );
        }
    }

    #[test]
    fn pause_outlasts_ttl_and_another_sale() {
        let limit = Duration::from_secs(5);
        let mut plan = FaultPlan::new(0, 1, 10, TTL);

        plan.pause(PausedProcess {
            buyer: (2, 3),
            since: at(0),
            sold: 4,
        });
        assert_eq!(plan.next_to_resume(at(1_000), 9, limit), None);
        assert_eq!(plan.next_to_resume(at(3_000), 4, limit), None);
        assert_eq!(plan.next_to_resume(at(3_000), 5, limit), Some((2, 3)));
        assert_eq!(plan.next_to_resume(at(9_000), 5, limit), None);

        plan.pause(PausedProcess {
            buyer: (1, 1),
            since: at(0),
            sold: 4,
        });
        assert_eq!(plan.next_to_resume(at(5_001), 4, limit), Some((1, 1)));
    }
}
