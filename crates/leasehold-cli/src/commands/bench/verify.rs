//! `leasehold bench --verify`: sells a stock under the lock while holders are killed and paused.

use super::buyer::SUBCOMMAND;
use super::messages::BuyerSetup;
use super::protocols::BenchLock;
use super::report::{SaleMode, SaleReport, VerifyReport};
use super::sale::{Sale, SaleOutcome};
use super::{BenchContext, interrupted, unique_name};
use crate::args::{Protocol, SaleArgs};
use crate::os;
use crate::output::fault::{Fault, os_fault};
use crate::output::view::millis;
use crate::store::Store;
use crate::stress::children::ChildProcesses;
use crate::stress::progress::progress_bar;
use leasehold::url::Scheme;
use leasehold::{Client, Instant, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Short, because buyers wait this long for the lock of a killed holder.
pub const DEFAULT_TTL: Duration = Duration::from_secs(1);

/// Runs the sale. With Leasehold, runs it once more without the token check.
pub async fn verify(context: BenchContext<'_>) -> Result<VerifyReport, Fault> {
    let BenchContext {
        args, store, ttl, ..
    } = context;
    check_args(&args.sale, store)?;

    let protocol = args.sale.protocol;
    let is_leasehold = protocol == Protocol::Leasehold;
    let mut runs = vec![
        run_sale(
            context,
            SaleMode {
                protocol,
                token_check: is_leasehold,
            },
        )
        .await?,
    ];
    if is_leasehold {
        runs.push(
            run_sale(
                context,
                SaleMode {
                    protocol,
                    token_check: false,
                },
            )
            .await?,
        );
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

fn check_args(args: &SaleArgs, store: &Store) -> Result<(), Fault> {
    if store.scheme() == Some(Scheme::Memory) {
        return Err(Fault::usage(
            "--verify needs a store that processes can share, and memory: lives in one process",
        ));
    }

    let faults = args.kill.saturating_add(args.pause);
    if faults >= args.processes {
        let message = format!(
            "--kill {} and --pause {} need at least {} --processes, so that one is left to sell",
            args.kill,
            args.pause,
            faults.saturating_add(1)
        );
        return Err(Fault::usage(message));
    }

    Ok(())
}

async fn run_sale(context: BenchContext<'_>, mode: SaleMode) -> Result<SaleReport, Fault> {
    let name = unique_name("");
    // Detect an unreachable store before any process is started.
    let lock = BenchLock::open(context.store, mode.protocol, &name, context.ttl).await?;

    let (result, last_kill) = drive_sale(context, mode, &name).await;
    let result = match (result, &lock) {
        // If the store is down, report that instead of blaming the lock for the stall.
        (Ok(report), BenchLock::Leasehold(client, _)) if report.stuck => client
            .inspect(&name)
            .await
            .map(|_| report)
            .map_err(Fault::from),
        (result, _) => result,
    };

    tokio::select! {
        () = clean_up(&lock, context.ttl, last_kill) => {}
        signal = context.signals.next_terminating() => return Err(interrupted(signal)),
    }
    lock.close().await;
    result
}

async fn drive_sale(
    BenchContext {
        args,
        store,
        signals,
        ttl,
    }: BenchContext<'_>,
    mode: SaleMode,
    name: &str,
) -> (Result<SaleReport, Fault>, Option<Instant>) {
    let sale_args = &args.sale;
    let setup = BuyerSetup {
        url: store.url().into(),
        protocol: mode.protocol,
        name: name.into(),
        ttl_ms: millis(ttl),
        buyers: sale_args.buyers,
    };
    let mut children = ChildProcesses::new(SUBCOMMAND);
    for _ in 0..sale_args.processes {
        if let Err(error) = children.start(&setup) {
            return (Err(os_fault(error)), None);
        }
    }

    let mut sale = Sale::new(children, sale_args, mode, ttl);
    let bar = progress_bar(args.is_quiet(), sale_args.stock, &mode.to_string());
    let result = loop {
        tokio::select! {
            step = sale.step() => match step {
                Ok(Some(outcome)) => break Ok(outcome),
                Ok(None) => bar.set_position(sale.sold()),
                Err(fault) => break Err(fault),
            },
            signal = signals.next_terminating() => break Err(interrupted(signal)),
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
async fn clean_up(lock: &BenchLock, ttl: Duration, last_kill: Option<Instant>) {
    let limit = ttl * 3 + Duration::from_secs(5);
    match lock {
        BenchLock::Leasehold(client, lock) => {
            if let Some(kill) = last_kill {
                // A store may remember a dead client for this long.
                sleep((kill + ttl * 4 / 3 + Duration::from_millis(1_200)).since(os::now())).await;
            }
            let _ = timeout(limit, purge_dead_clients(client, lock)).await;
        }
        BenchLock::Textbook(lock) => drop(timeout(limit, lock.delete()).await),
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
