//! The flash sale of `demo` and `bench --verify`, in which holders are killed and paused.
//!
//! Buyer processes take one lock, and ask the `Shop` in this process for the stock and for a sale.
//! If the lock fails, an item is sold twice.

pub mod buyer;
mod faults;
mod messages;
mod protocols;
mod report;
mod roles;
mod shop;
mod supervisor;

pub use report::{SaleMode, SaleReport};

use super::children::ChildProcesses;
use super::interrupted;
use super::progress::progress_bar;
use crate::os;
use crate::os::signals::Signals;
use crate::output::fault::{Fault, os_fault};
use crate::output::stderr::print_message;
use crate::output::view::millis;
use crate::store::Store;
use leasehold::{Client, Instant, Mutex};
use messages::BuyerSetup;
use protocols::SaleLock;
use std::time::Duration;
use supervisor::{Sale, SaleOutcome};
use tokio::time::{sleep, timeout};

/// Short, because buyers wait this long for the lock of a killed holder.
pub const DEFAULT_TTL: Duration = Duration::from_secs(1);

/// Long enough for buyers without a lock to overlap.
pub const DEFAULT_THINK_DELAY: Duration = Duration::from_millis(2);

/// The lock, the stock, the buyers and the faults of a sale.
#[derive(Clone, Copy, Debug)]
pub struct SalePlan<'a> {
    pub store: &'a Store,
    /// True if the store is deleted when the command exits.
    pub is_store_temporary: bool,
    /// The name of the lock.
    pub name: &'a str,
    /// The label of the buyers' clients.
    pub label: &'a str,
    /// True if each process has a label of its own instead, which says whether a fault will hit it.
    pub has_named_buyers: bool,
    pub ttl: Duration,
    /// How long a buyer waits between reading the stock and selling.
    pub think_delay: Duration,
    pub stock: u64,
    pub processes: u32,
    /// How many buyers each process has.
    pub buyers: u32,
    /// How many processes are killed.
    pub kills: u32,
    /// How many processes are paused.
    pub pauses: u32,
    /// True if the first double sale ends the sale. Otherwise it lasts until the stock is 0.
    pub ends_when_oversold: bool,
    /// The title of the progress bar; `None` shows no bar.
    pub progress_title: Option<&'a str>,
    /// The signals that abort the sale.
    pub signals: &'a Signals,
}

/// A longer delay before an exit gets an explanation.
const MAX_SILENT_DELAY: Duration = Duration::from_secs(3);

/// Runs one sale, and removes what it has left in the store.
///
/// # Errors
/// A store error, or the signal that aborted the sale.
pub async fn run_sale(plan: &SalePlan<'_>, mode: SaleMode) -> Result<SaleReport, Fault> {
    let setup = BuyerSetup {
        url: plan.store.url().text(),
        protocol: mode.protocol,
        name: plan.name.into(),
        label: plan.label.into(),
        ttl_ms: millis(plan.ttl),
        think_delay_ms: millis(plan.think_delay),
        buyers: plan.buyers,
    };
    // Detect an unreachable store before any process is started.
    let lock = SaleLock::open(plan.store, &setup).await?;

    let (result, last_kill) = drive_sale(plan, mode, &setup).await;
    let result = match (result, &lock) {
        // If the store is down, report that instead of blaming the lock for the stall.
        (Ok(report), SaleLock::Leasehold(client, _)) if report.stuck => client
            .inspect(plan.name)
            .await
            .map(|_| report)
            .map_err(Fault::from),
        (result, _) => result,
    };

    // An error or a signal ends the command, and a person is waiting for that.
    if result.is_err() {
        if plan.is_store_temporary {
            lock.close().await;
            return result;
        }
        if expiry_delay(plan.ttl, last_kill) > MAX_SILENT_DELAY {
            print_message("waiting for a killed buyer's lease to expire; Ctrl-C exits at once");
        }
    }

    tokio::select! {
        () = clean_up(&lock, plan.ttl, last_kill) => {}
        signal = plan.signals.next_terminating() => return Err(interrupted(signal)),
    }
    lock.close().await;
    result
}

/// Returns the result of the sale, and when it last killed a process.
async fn drive_sale(
    plan: &SalePlan<'_>,
    mode: SaleMode,
    setup: &BuyerSetup,
) -> (Result<SaleReport, Fault>, Option<Instant>) {
    let mut children = ChildProcesses::new(buyer::SUBCOMMAND);
    for process in 0..plan.processes as usize {
        let mut setup = setup.clone();
        if plan.has_named_buyers {
            setup.label = roles::label_of(process);
        }

        if let Err(error) = children.start(&setup) {
            return (Err(os_fault(error)), None);
        }
    }

    let mut sale = Sale::new(children, plan, mode);
    let title = plan.progress_title;
    let bar = progress_bar(title.is_none(), plan.stock, title.unwrap_or_default());
    let result = loop {
        tokio::select! {
            step = sale.step() => match step {
                Ok(Some(outcome)) => break Ok(outcome),
                Ok(None) => bar.set_position(sale.progress()),
                Err(fault) => break Err(fault),
            },
            signal = plan.signals.next_terminating() => break Err(interrupted(signal)),
        }
    };
    bar.finish_and_clear();

    let last_kill = sale.last_kill();
    let report = sale
        .finish(*result.as_ref().unwrap_or(&SaleOutcome::Stuck))
        .await;
    (result.map(|_| report), last_kill)
}

/// Waits until the claims of killed buyers have expired, and removes the remaining data.
async fn clean_up(lock: &SaleLock, ttl: Duration, last_kill: Option<Instant>) {
    let limit = ttl * 3 + Duration::from_secs(5);
    match lock {
        SaleLock::Leasehold(client, lock) => {
            sleep(expiry_delay(ttl, last_kill)).await;
            let _ = timeout(limit, purge_dead_clients(client, lock)).await;
        }
        SaleLock::Textbook(lock) => drop(timeout(limit, lock.delete()).await),
        SaleLock::None => {}
    }
}

/// Returns for how much longer a store may remember the last killed client.
fn expiry_delay(ttl: Duration, last_kill: Option<Instant>) -> Duration {
    match last_kill {
        Some(kill) => (kill + ttl * 4 / 3 + Duration::from_millis(1_200)).since(os::now()),
        None => Duration::ZERO,
    }
}

/// Holds the lock once more, until other clients can see this holder's client info. When a store
/// writes that entry, it drops the entries of dead clients.
async fn purge_dead_clients(client: &Client, lock: &Mutex) -> Result<(), leasehold::Error> {
    let guard = lock.acquire().await?;
    while client
        .inspect(lock.resource())
        .await?
        .holders
        .iter()
        .all(|holder| holder.client_info().is_none())
    {
        sleep(Duration::from_millis(5)).await;
    }

    guard.release().await.map(|_| ())
}
