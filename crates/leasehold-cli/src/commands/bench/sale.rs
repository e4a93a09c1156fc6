//! One sale: answers the buyers, causes the faults at their time, and ends the sale.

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

/// How long no item may be sold, unless the TTL requires longer.
const STANDSTILL: Duration = Duration::from_secs(10);

/// How often the clock is checked while no buyer sends a message.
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
    /// The buyers that hold the lock now.
    inside: HashMap<Buyer, BuyerHold>,
    /// The past holds, as their holders believed them.
    beliefs: Vec<BelievedHold>,
    waits: Durations,
    killed: u32,
    last_death: Option<Instant>,
    paused: u32,
    opened: Option<Instant>,
    /// How long no item has been sold, and when that was checked.
    idle: Duration,
    checked_at: Instant,
}

/// How a sale ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaleEnd {
    /// The stock is sold.
    SoldOut,
    /// An item was sold twice.
    Oversold,
    /// No buyer made progress.
    Stuck,
}

impl Sale {
    /// A sale by `children`. It opens once all processes are up.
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

    /// When a process was killed last.
    pub fn last_death(&self) -> Option<Instant> {
        self.last_death
    }

    /// Continues the sale until an event ends it. May be dropped at any await, and called again.
    ///
    /// # Errors
    /// The error that stopped a process.
    pub async fn go_on(&mut self) -> Result<Option<SaleEnd>, Fault> {
        tokio::select! {
            (process, message) = self.children.next_message() => self.handle(process, message)?,
            () = tokio::time::sleep(LOOK) => {}
        }
        let now = os::now();
        // A longer gap is our own: this process was stopped, or the host slept.
        self.idle += now.since(self.checked_at).min(LOOK * 5);
        self.checked_at = now;
        self.end_pauses(now);
        Ok(self.end())
    }

    fn handle(&mut self, process: usize, message: Option<BuyerMessage>) -> Result<(), Fault> {
        match message {
            // A message that a process sent before it was killed comes too late.
            _ if self.children.is_gone(process) => {}
            None => {
                let message = format!("process {} of the buyers ended by itself", process + 1);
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

    /// Faults happen at this moment: the buyer has checked its lock for the last time, and has not
    /// sold yet.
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

    /// Ends the holds of buyers that report no more.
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

    /// Returns how long no item may be sold: first a dead holder's lease must end, then the places
    /// of dead waiters.
    fn standstill(&self) -> Duration {
        STANDSTILL.max(self.ttl * 5)
    }

    /// Ends the processes, and returns the results.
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
