//! One sale: replies to the buyers, injects the faults on schedule, and detects the end.

use super::children::BuyerProcesses;
use super::faults::{FaultPlan, InjectedFault, PausedProcess};
use super::figures::{Durations, rate};
use super::messages::{BuyerHold, BuyerMessage, ShopReply};
use super::overlap::{BelievedHold, audit};
use super::report::{SaleMode, SaleReport};
use super::shop::{Buyer, Shop};
use crate::args::{Protocol, SaleArgs};
use crate::os;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::view::millis;
use leasehold::Instant;
use std::collections::HashMap;
use std::time::Duration;

const STANDSTILL: Duration = Duration::from_secs(10);

/// How often timeouts are checked while no buyer sends a message.
const LOOK: Duration = Duration::from_millis(20);

/// A sale in progress.
#[derive(Debug)]
pub struct Sale {
    children: BuyerProcesses,
    shop: Shop,
    plan: FaultPlan,
    mode: SaleMode,
    stock: u64,
    ttl: Duration,
    up: usize,
    processes: usize,
    inside: HashMap<Buyer, BuyerHold>,
    beliefs: Vec<BelievedHold>,
    waits: Durations,
    killed: u32,
    last_death: Option<Instant>,
    paused: u32,
    opened: Option<Instant>,
    /// The time since the last sale, as of `checked_at`.
    idle: Duration,
    checked_at: Instant,
}

/// How a sale ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaleEnd {
    /// The whole stock is sold.
    SoldOut,
    /// An item was sold twice.
    Oversold,
    /// No buyer made progress.
    Stuck,
}

impl Sale {
    /// Creates a sale to the buyers of `children`. It opens once all processes are connected.
    pub fn new(children: BuyerProcesses, args: &SaleArgs, mode: SaleMode, ttl: Duration) -> Sale {
        Sale {
            children,
            shop: Shop::new(args.stock, mode.token_check),
            plan: FaultPlan::new(args.kill, args.pause, args.stock, ttl),
            mode,
            stock: args.stock,
            ttl,
            up: 0,
            processes: args.processes as usize,
            inside: HashMap::new(),
            beliefs: Vec::new(),
            waits: Durations::default(),
            killed: 0,
            last_death: None,
            paused: 0,
            opened: None,
            idle: Duration::ZERO,
            checked_at: os::now(),
        }
    }

    /// How many items were sold.
    pub fn sold(&self) -> u64 {
        self.shop.sold
    }

    /// When a process was last killed.
    pub fn last_death(&self) -> Option<Instant> {
        self.last_death
    }

    /// Handles one message or one tick. Returns the outcome once the sale has ended. Cancel safe.
    ///
    /// # Errors
    /// The error that stopped a process.
    pub async fn go_on(&mut self) -> Result<Option<SaleEnd>, Fault> {
        tokio::select! {
            (process, message) = self.children.next_message() => self.handle(process, message)?,
            () = tokio::time::sleep(LOOK) => {}
        }
        let now = os::now();
        // A longer gap is not the buyers' fault: this process was stopped, or the host slept.
        self.idle += now.since(self.checked_at).min(LOOK * 5);
        self.checked_at = now;
        self.end_pauses(now);
        Ok(self.end())
    }

    fn handle(&mut self, process: usize, message: Option<BuyerMessage>) -> Result<(), Fault> {
        match message {
            // Ignore what a process sent before it was killed.
            _ if self.children.is_gone(process) => {}
            None => {
                let message = format!("buyer process {} exited unexpectedly", process + 1);
                return Err(Fault::new(exit::LOST, message));
            }
            Some(BuyerMessage::Failed { code, message }) => return Err(Fault { code, message }),
            Some(BuyerMessage::Up) => self.is_up(),
            Some(BuyerMessage::Entered { buyer, hold }) => self.entered((process, buyer), hold),
            Some(BuyerMessage::Ready { buyer }) => self.ready((process, buyer)),
            Some(BuyerMessage::Sell { buyer, item }) => self.sell((process, buyer), item),
            Some(BuyerMessage::Left { buyer, until_ns }) => {
                self.left((process, buyer), Instant::from_nanos(until_ns))
            }
        }
        Ok(())
    }

    fn is_up(&mut self) {
        self.up += 1;
        if self.up == self.processes {
            self.opened = Some(os::now());
            self.idle = Duration::ZERO;
            self.children.open();
        }
    }

    fn entered(&mut self, buyer: Buyer, visit: BuyerHold) {
        self.waits.record(Duration::from_nanos(visit.waited_ns));
        let stock = self.shop.read(visit.proof.as_ref());
        self.inside.insert(buyer, visit);
        self.children.reply(buyer, stock.map_or(ShopReply::TokenRefused, ShopReply::Stock));
    }

    /// Injects any fault that is due, between the buyer's last check of the lock and its sale.
    fn ready(&mut self, buyer: Buyer) {
        match self.plan.next(self.shop.sold) {
            Some(InjectedFault::Kill) => self.kill(buyer.0),
            Some(InjectedFault::PausedProcess) => {
                self.children.stop(buyer.0);
                self.paused += 1;
                self.plan.pause(PausedProcess { buyer, since: os::now(), sold: self.shop.sold });
            }
            None => self.children.reply(buyer, ShopReply::Go),
        }
    }

    fn kill(&mut self, process: usize) {
        self.children.kill(process);
        self.killed += 1;
        let now = os::now();
        self.last_death = Some(now);
        self.end_holds(now, |buyer| buyer.0 == process);
    }

    fn end_holds(&mut self, now: Instant, is_over: impl Fn(&Buyer) -> bool) {
        // A holder may have renewed since it entered, but it did not report the new deadline.
        let over = self.inside.iter().filter(|(buyer, _)| is_over(buyer));
        let deadlines: Vec<_> = over.map(|(buyer, visit)| (*buyer, visit.deadline_ns)).collect();
        for (buyer, deadline_ns) in deadlines {
            self.left(buyer, Instant::from_nanos(deadline_ns).min(now));
        }
    }

    fn sell(&mut self, buyer: Buyer, item: u64) {
        let proof = self.inside.get(&buyer).and_then(|visit| visit.proof.clone());
        let answer = match self.shop.sell(buyer, item, proof.as_ref()) {
            Ok(()) => {
                self.idle = Duration::ZERO;
                ShopReply::Sold
            }
            Err(_) => ShopReply::TokenRefused,
        };
        self.children.reply(buyer, answer);
    }

    fn left(&mut self, buyer: Buyer, until: Instant) {
        if let Some(visit) = self.inside.remove(&buyer) {
            let (from, token) =
                (Instant::from_nanos(visit.entered_ns), visit.proof.map(|it| it.token));
            self.beliefs.push(BelievedHold { from, until, token });
        }
    }

    fn end_pauses(&mut self, now: Instant) {
        let at_most = self.standstill() / 2;
        while let Some(buyer) = self.plan.next_to_go_on(now, self.shop.sold, at_most) {
            self.children.go_on(buyer.0);
            self.children.reply(buyer, ShopReply::Go);
        }
    }

    fn end(&self) -> Option<SaleEnd> {
        if self.shop.oversold > 0 {
            return Some(SaleEnd::Oversold);
        }
        // A buyer that still holds the lock may sell an item that is not in stock.
        if self.shop.left() == 0 && self.inside.is_empty() {
            return Some(SaleEnd::SoldOut);
        }
        (self.idle > self.standstill()).then_some(SaleEnd::Stuck)
    }

    /// Returns how long the sale may stall: a dead holder's lease must expire first, and then the
    /// queue entries of dead waiters.
    fn standstill(&self) -> Duration {
        STANDSTILL.max(self.ttl * 5)
    }

    /// Shuts the processes down, and returns the results.
    pub async fn close(mut self, end: SaleEnd) -> SaleReport {
        let now = os::now();
        let elapsed = now.since(self.opened.unwrap_or(now));
        self.end_holds(now, |_| true);
        self.children.see_out().await;
        let door = audit(self.beliefs);
        let shop = self.shop;
        let is_whole = end == SaleEnd::SoldOut && shop.sold == self.stock && shop.oversold == 0;
        SaleReport {
            ok: is_whole && door.overlaps == 0 && door.disorder == 0,
            mode: self.mode,
            sold: shop.sold,
            oversold: shop.oversold,
            first_oversold: shop.first_oversold,
            overlaps: door.overlaps,
            tokens_out_of_order: (self.mode.protocol == Protocol::Leasehold)
                .then_some(door.disorder),
            fenced: self.mode.token_check.then_some(shop.fenced),
            killed: self.killed,
            paused: self.paused,
            stuck: end == SaleEnd::Stuck,
            elapsed_ms: millis(elapsed),
            sales_per_s: rate(shop.sold, elapsed),
            wait_us: self.waits.spread(),
        }
    }
}
