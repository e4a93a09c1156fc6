//! Helpers of the state machine: requests in flight, spare tokens and jitter.

use crate::claim::ReqNo;
use crate::request::Block;
use crate::time::Instant;
use crate::token::Token;
use alloc::collections::VecDeque;
use core::time::Duration;

/// A request in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) no: ReqNo,
    pub(super) sent_at: Instant,
    /// When the request times out.
    pub(super) io_deadline: Instant,
    /// When it times out if it waits for a replica.
    pub(super) extended_deadline: Option<Instant>,
    /// True for the renewal that marks the hold as detached.
    pub(super) detached: bool,
    /// How many tokens the renewal requested.
    pub(super) tokens: u32,
    /// True if a successful reply shows that the lease is as durable as the policy requires.
    pub(super) is_confirmed: bool,
}

impl Call {
    /// Removes the call if it has this number, so that replies to other requests are ignored.
    pub(super) fn take(call: &mut Option<Call>, no: ReqNo) -> Option<Call> {
        call.take_if(|call| call.no == no)
    }
}

/// The send times of the latest claim requests. When the store grants the lock to a waiter, it
/// names the request that last refreshed the queue entry, and the lease counts from its send time.
// Nearly every claim sends only one request, so `earlier` rarely allocates.
#[derive(Debug, Default)]
pub(super) struct SentClaims {
    last: Option<(ReqNo, Instant)>,
    earlier: VecDeque<(ReqNo, Instant)>,
}

impl SentClaims {
    /// Enough for the lifetime of a queue entry, which is three heartbeat intervals. A waiter sends
    /// one request per interval, or a few more if the connection breaks often.
    const MAX_ENTRIES: usize = 16;

    pub(super) fn push(&mut self, no: ReqNo, sent_at: Instant) {
        self.earlier.extend(self.last.replace((no, sent_at)));
        if self.earlier.len() == Self::MAX_ENTRIES {
            self.earlier.pop_front();
        }
    }

    /// `None` if the request is too old. A grant that names it is then not accepted, since the
    /// start of its lease is unknown.
    pub(super) fn sent_at(&self, no: ReqNo) -> Option<Instant> {
        self.last
            .iter()
            .chain(&self.earlier)
            .find(|(sent, _)| *sent == no)
            .map(|(_, at)| *at)
    }
}

/// Fencing tokens that the store has reserved for hand-offs between the tasks of this process, as
/// blocks of consecutive tokens in ascending order.
#[derive(Debug, Default)]
pub(super) struct SpareTokens(VecDeque<Block>);

impl SpareTokens {
    /// Ignores a block that is out of order, since tokens must never decrease.
    pub(super) fn add(&mut self, block: Block, current: Token) {
        let last = self
            .0
            .back()
            .and_then(|block| block.first.after(block.count.saturating_sub(1)));
        if block.count > 0 && block.first > last.unwrap_or(current) {
            self.0.push_back(block);
        }
    }

    pub(super) fn take(&mut self) -> Option<Token> {
        let block = self.0.front_mut()?;
        let token = block.first;

        block.count -= 1;
        match token.after(1) {
            Some(next) if block.count > 0 => block.first = next,
            _ => drop(self.0.pop_front()),
        }

        Some(token)
    }

    pub(super) fn count(&self) -> u32 {
        self.0.iter().map(|block| block.count).sum()
    }
}

/// A small random number generator (xorshift) for jitter. Never use it for ids.
#[derive(Debug)]
pub(super) struct Jitter(u64);

impl Jitter {
    pub(super) fn new(seed: u64) -> Jitter {
        // Xorshift would stay at zero forever.
        Jitter(seed | 1)
    }

    /// Returns 80 to 100 % of `base`.
    pub(super) fn shorten(&mut self, base: Duration) -> Duration {
        base - base / 5 * self.next_byte() / 255
    }

    /// Returns 100 to 110 % of `base`.
    pub(super) fn lengthen(&mut self, base: Duration) -> Duration {
        base + base / 10 * self.next_byte() / 255
    }

    fn next_byte(&mut self) -> u32 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        u32::try_from(self.0 >> 40 & 0xff).unwrap_or(0)
    }

    /// The delay after a failure. It doubles with each earlier one, from 25 ms up to `max`.
    pub(super) fn backoff(&mut self, earlier_failures: u32, max: Duration) -> Duration {
        let delay = Duration::from_millis(25) * (1 << earlier_failures.min(10));
        self.shorten(delay.min(max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_jitter_adds_up_to_ten_percent() {
        let base = Duration::from_secs(2);
        let delays: alloc::vec::Vec<Duration> = (0..200)
            .map(|seed| Jitter::new(seed << 40).lengthen(base))
            .collect();

        let max = Duration::from_millis(2_200);
        assert!(
            delays.iter().all(|delay| (base..=max).contains(delay)),
            "{delays:?}"
        );

        let spread = *delays.iter().max().unwrap() - *delays.iter().min().unwrap();
        assert!(spread > Duration::from_millis(150), "{spread:?}");

        let mut jitter = Jitter::new(7);
        let mean = (0..1000).map(|_| jitter.lengthen(base)).sum::<Duration>() / 1000;
        assert!(
            (Duration::from_millis(2_080)..Duration::from_millis(2_120)).contains(&mean),
            "{mean:?}"
        );
    }
}
