//! One sale: replies to the buyers, injects the faults on schedule, and detects the end.

use super::SalePlan;
use super::faults::{FaultPlan, InjectedFault, PausedProcess};
use super::messages::{BuyerHold, BuyerMessage, ShopMessage, ShopReply};
use super::report::{SaleMode, SaleReport};
use super::roles;
use super::shop::{Buyer, Shop};
use crate::args::options::Protocol;
use crate::os;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::view::millis;
use crate::stress::children::ChildProcesses;
use crate::stress::overlap::{BelievedHold, check_holds};
use crate::stress::stats::{Durations, per_second};
use leasehold::Instant;
use std::collections::HashMap;
use std::time::Duration;

const MIN_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How often timeouts are checked while no buyer sends a message.
const TICK_INTERVAL: Duration = Duration::from_millis(20);

/// A sale in progress.
#[derive(Debug)]
pub struct Sale {
    children: ChildProcesses<BuyerMessage>,
    shop: Shop,
    faults: FaultPlan,
    mode: SaleMode,
    stock: u64,
    ttl: Duration,
    ends_when_oversold: bool,
    has_named_buyers: bool,
    connected: usize,
    processes: usize,
    holders: HashMap<Buyer, BuyerHold>,
    past_holds: Vec<BelievedHold>,
    waits: Durations,
    killed: u32,
    last_kill: Option<Instant>,
    paused: u32,
    opened_at: Option<Instant>,
    /// The time since the last sale, as of `checked_at`.
    stalled_for: Duration,
    checked_at: Instant,
}

/// How a sale ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaleOutcome {
    /// The whole stock is sold.
    SoldOut,
    /// An item was sold twice.
    Oversold,
    /// No buyer made progress.
    Stuck,
}

impl Sale {
    /// Creates a sale to the buyers of `children`. It opens once all processes are connected.
    pub fn new(
        children: ChildProcesses<BuyerMessage>,
        plan: &SalePlan<'_>,
        mode: SaleMode,
    ) -> Sale {
        Sale {
            children,
            shop: Shop::new(plan.stock, mode.token_check),
            faults: FaultPlan::new(plan.kills, plan.pauses, plan.stock, plan.ttl),
            mode,
            stock: plan.stock,
            ttl: plan.ttl,
            ends_when_oversold: plan.ends_when_oversold,
            has_named_buyers: plan.has_named_buyers,
            connected: 0,
            processes: plan.processes as usize,
            holders: HashMap::new(),
            past_holds: Vec::new(),
            waits: Durations::default(),
            killed: 0,
            last_kill: None,
            paused: 0,
            opened_at: None,
            stalled_for: Duration::ZERO,
            checked_at: os::now(),
        }
    }

    /// By how many items the stock has fallen.
    pub fn progress(&self) -> u64 {
        self.stock - self.shop.stock()
    }

    /// When a process was last killed.
    pub fn last_kill(&self) -> Option<Instant> {
        self.last_kill
    }

    /// Handles one message or one tick. Returns the outcome once the sale has ended. Cancel safe.
    ///
    /// # Errors
    /// The error that stopped a process.
    pub async fn step(&mut self) -> Result<Option<SaleOutcome>, Fault> {
        tokio::select! {
            (process, message) = self.children.next_message() => self.on_message(process, message)?,
            () = tokio::time::sleep(TICK_INTERVAL) => {}
        }

        let now = os::now();
        // A longer gap is not the buyers' fault: this process was stopped, or the host slept.
        self.stalled_for += now.since(self.checked_at).min(TICK_INTERVAL * 5);
        self.checked_at = now;

        self.resume_paused(now);
        Ok(self.outcome())
    }

    fn on_message(&mut self, process: usize, message: Option<BuyerMessage>) -> Result<(), Fault> {
        match message {
            // Ignore what a process sent before it was killed.
            _ if self.children.is_dead(process) => {}
            None => {
                let message = format!("buyer process {} exited unexpectedly", process + 1);
                return Err(Fault::new(exit::LOST, message));
            }
            Some(BuyerMessage::Failed { code, message }) => return Err(Fault { code, message }),
            Some(BuyerMessage::Up) => self.on_connected(),
            Some(BuyerMessage::Entered { buyer, hold }) => self.on_entered((process, buyer), hold),
            Some(BuyerMessage::Ready { buyer }) => self.on_ready((process, buyer)),
            Some(BuyerMessage::Sell { buyer, item }) => self.on_sell((process, buyer), item),
            Some(BuyerMessage::Left { buyer, until_ns }) => {
                self.on_left((process, buyer), Instant::from_nanos(until_ns))
            }
        }
        Ok(())
    }

    fn on_connected(&mut self) {
        self.connected += 1;
        if self.connected == self.processes {
            self.opened_at = Some(os::now());
            self.stalled_for = Duration::ZERO;
            self.children.broadcast(&ShopMessage::Open);
        }
    }

    fn on_entered(&mut self, buyer: Buyer, hold: BuyerHold) {
        self.waits.record(Duration::from_nanos(hold.waited_ns));
        let stock = self.shop.read_stock(hold.proof.as_ref());
        self.holders.insert(buyer, hold);
        self.reply(
            buyer,
            stock.map_or(ShopReply::TokenRefused, ShopReply::Stock),
        );
    }

    /// Injects any fault that is due, between the buyer's last check of the lock and its sale.
    fn on_ready(&mut self, buyer: Buyer) {
        // A fault waits for the buyer whose name announces it.
        if self.has_named_buyers && roles::fault_of(buyer.0) != self.faults.upcoming() {
            self.reply(buyer, ShopReply::Go);
            return;
        }

        match self.faults.next_fault(self.shop.sold) {
            Some(InjectedFault::Kill) => self.kill(buyer.0),
            Some(InjectedFault::Pause) => {
                self.children.pause(buyer.0);
                self.paused += 1;
                self.faults.pause(PausedProcess {
                    buyer,
                    since: os::now(),
                    sold: self.shop.sold,
                });
            }
            None => self.reply(buyer, ShopReply::Go),
        }
    }

    fn kill(&mut self, process: usize) {
        self.children.kill(process);
        self.killed += 1;
        let now = os::now();
        self.last_kill = Some(now);
        self.end_holds(now, |buyer| buyer.0 == process);
    }

    fn end_holds(&mut self, now: Instant, should_end: impl Fn(&Buyer) -> bool) {
        // A holder may have renewed since it entered, but it did not report the new deadline.
        let ending = self.holders.iter().filter(|(buyer, _)| should_end(buyer));
        let deadlines: Vec<_> = ending
            .map(|(buyer, hold)| (*buyer, hold.deadline_ns))
            .collect();
        for (buyer, deadline_ns) in deadlines {
            self.on_left(buyer, Instant::from_nanos(deadline_ns).min(now));
        }
    }

    fn on_sell(&mut self, buyer: Buyer, item: u64) {
        let proof = self.holders.get(&buyer).and_then(|hold| hold.proof.clone());
        let reply = match self.shop.sell(buyer, item, proof.as_ref()) {
            Ok(()) => {
                self.stalled_for = Duration::ZERO;
                ShopReply::Sold
            }
            Err(_) => ShopReply::TokenRefused,
        };
        self.reply(buyer, reply);
    }

    fn on_left(&mut self, buyer: Buyer, until: Instant) {
        if let Some(hold) = self.holders.remove(&buyer) {
            let from = Instant::from_nanos(hold.entered_ns);
            let token = hold.proof.map(|proof| proof.token);
            self.past_holds.push(BelievedHold { from, until, token });
        }
    }

    fn reply(&self, buyer: Buyer, reply: ShopReply) {
        let (process, task) = buyer;
        self.children.send(process, &ShopMessage::To(task, reply));
    }

    fn resume_paused(&mut self, now: Instant) {
        let max_pause = self.stall_timeout() / 2;
        while let Some(buyer) = self.faults.next_to_resume(now, self.shop.sold, max_pause) {
            self.children.resume(buyer.0);
            self.reply(buyer, ShopReply::Go);
        }
    }

    fn outcome(&self) -> Option<SaleOutcome> {
        if self.ends_when_oversold && self.shop.oversold > 0 {
            return Some(SaleOutcome::Oversold);
        }

        // A buyer that still holds the lock may sell an item that is not in stock.
        if self.shop.stock() == 0 && self.holders.is_empty() {
            return Some(SaleOutcome::SoldOut);
        }

        (self.stalled_for > self.stall_timeout()).then_some(SaleOutcome::Stuck)
    }

    /// Returns how long the sale may stall: a dead holder's lease must expire first, and then the
    /// queue entries of dead waiters.
    fn stall_timeout(&self) -> Duration {
        MIN_STALL_TIMEOUT.max(self.ttl * 5)
    }

    /// Shuts the processes down, and returns the results.
    pub async fn finish(mut self, outcome: SaleOutcome) -> SaleReport {
        let now = os::now();
        let elapsed = now.since(self.opened_at.unwrap_or(now));

        self.end_holds(now, |_| true);
        self.children.shutdown().await;

        let check = check_holds(self.past_holds);
        let shop = self.shop;
        let is_exact =
            outcome == SaleOutcome::SoldOut && shop.sold == self.stock && shop.oversold == 0;

        SaleReport {
            ok: is_exact && check.overlaps == 0 && check.out_of_order == 0,
            mode: self.mode,
            sold: shop.sold,
            oversold: shop.oversold,
            first_oversold: shop.first_oversold,
            overlaps: check.overlaps,
            tokens_out_of_order: (self.mode.protocol == Protocol::Leasehold)
                .then_some(check.out_of_order),
            fenced: self.mode.token_check.then_some(shop.fenced),
            killed: self.killed,
            paused: self.paused,
            stuck: outcome == SaleOutcome::Stuck,
            elapsed_ms: millis(elapsed),
            sales_per_s: per_second(shop.sold, elapsed),
            wait_us: self.waits.percentiles(),
        }
    }
}
