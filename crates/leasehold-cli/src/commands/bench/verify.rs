//! `leasehold bench --verify`: sells a stock under the lock while holders are killed and paused.

use super::children::BuyerProcesses;
use super::messages::BuyerSetup;
use super::progress::bar;
use super::protocols::BenchLock;
use super::report::{SaleMode, SaleReport, VerifyReport};
use super::sale::{Sale, SaleEnd};
use super::{BenchContext, fresh_name, interrupted};
use crate::args::{Protocol, SaleArgs};
use crate::os;
use crate::output::fault::{Fault, os_fault};
use crate::output::view::millis;
use crate::store::Store;
use leasehold::url::Scheme;
use leasehold::{Client, Instant, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Short, because buyers wait this long for the lock of a killed holder.
pub const TTL: Duration = Duration::from_secs(1);

/// Runs the sale. With Leasehold, runs it once more without the token check.
pub async fn verify(context: BenchContext<'_>) -> Result<VerifyReport, Fault> {
    let BenchContext { args, store, ttl, .. } = context;
    check(&args.sale, store)?;
    let protocol = args.sale.protocol;
    let is_ours = protocol == Protocol::Leasehold;
    let mut runs = vec![run(context, SaleMode { protocol, token_check: is_ours }).await?];
    if is_ours {
        runs.push(run(context, SaleMode { protocol, token_check: false }).await?);
    }
    Ok(VerifyReport {
        store: format!("{store:?}"),
        processes: args.sale.processes,
        buyers: args.sale.buyers,
        stock: args.sale.stock,
        ttl_ms: millis(ttl),
        // The second run, without the token check, is only for comparison and may oversell.
        ok: runs[0].ok,
        runs,
    })
}

fn check(sale: &SaleArgs, store: &Store) -> Result<(), Fault> {
    if store.scheme() == Some(Scheme::Memory) {
        return Err(Fault::usage(
            "--verify needs a store that processes can share, and memory: lives in one process",
        ));
    }
    let faults = sale.kill.saturating_add(sale.pause);
    if faults >= sale.processes {
        let message = format!(
            "--kill {} and --pause {} need at least {} --processes, so that one is left to sell",
            sale.kill,
            sale.pause,
            faults.saturating_add(1)
        );
        return Err(Fault::usage(message));
    }
    Ok(())
}

async fn run(context: BenchContext<'_>, mode: SaleMode) -> Result<SaleReport, Fault> {
    let name = fresh_name("");
    // Detect an unreachable store before any process is started.
    let lock = BenchLock::open(context.store, mode.protocol, &name, context.ttl).await?;
    let (answer, last_death) = sell(context, mode, &name).await;
    let answer = match (answer, &lock) {
        // If the store is down, report that instead of blaming the lock for the stall.
        (Ok(run), BenchLock::Leasehold(client, _)) if run.stuck => {
            client.inspect(&name).await.map(|_| run).map_err(Fault::from)
        }
        (answer, _) => answer,
    };
    tokio::select! {
        () = tidy_up(&lock, context.ttl, last_death) => {}
        signal = context.signals.next_terminating() => return Err(interrupted(signal)),
    }
    lock.close().await;
    answer
}

async fn sell(
    BenchContext { args, store, signals, ttl }: BenchContext<'_>,
    mode: SaleMode,
    name: &str,
) -> (Result<SaleReport, Fault>, Option<Instant>) {
    let sale = &args.sale;
    let setup = BuyerSetup {
        url: store.url().into(),
        protocol: mode.protocol,
        name: name.into(),
        ttl_ms: millis(ttl),
        buyers: sale.buyers,
    };
    let children = match BuyerProcesses::start(sale.processes, &setup) {
        Ok(children) => children,
        Err(error) => return (Err(os_fault(error)), None),
    };
    let mut sold = Sale::new(children, sale, mode, ttl);
    let bar = bar(args, sale.stock, &mode.to_string());
    let answer = loop {
        tokio::select! {
            step = sold.go_on() => match step {
                Ok(Some(end)) => break Ok(end),
                Ok(None) => bar.set_position(sold.sold()),
                Err(fault) => break Err(fault),
            },
            signal = signals.next_terminating() => break Err(interrupted(signal)),
        }
    };
    bar.finish_and_clear();
    let last_death = sold.last_death();
    let run = sold.close(*answer.as_ref().unwrap_or(&SaleEnd::Stuck)).await;
    (answer.map(|_| run), last_death)
}

/// Waits until the claims of killed buyers have expired, and removes the remaining data.
async fn tidy_up(lock: &BenchLock, ttl: Duration, last_death: Option<Instant>) {
    let at_most = ttl * 3 + Duration::from_secs(5);
    match lock {
        BenchLock::Leasehold(client, lock) => {
            if let Some(death) = last_death {
                // A store may remember a dead client for this long.
                sleep((death + ttl * 4 / 3 + Duration::from_millis(1_200)).since(os::now())).await;
            }
            let _ = timeout(at_most, hold_once_more(client, lock)).await;
        }
        BenchLock::Textbook(lock) => drop(timeout(at_most, lock.delete()).await),
    }
}

/// Holds the lock once more, until other clients can see this holder's client info. When a store
/// writes that entry, it drops the entries of dead clients.
async fn hold_once_more(client: &Client, lock: &Mutex) -> Result<(), leasehold::Error> {
    let guard = lock.acquire().await?;
    while client.inspect(lock.resource()).await?.holders.iter().all(|it| it.about.is_none()) {
        sleep(Duration::from_millis(5)).await;
    }
    guard.release().await.map(|_| ())
}
