//! `leasehold bench --verify`: sells a stock under the lock while holders are killed and paused.

use super::report::VerifyReport;
use super::{BenchContext, unique_name};
use crate::args::SaleArgs;
use crate::args::options::Protocol;
use crate::output::fault::Fault;
use crate::output::view::millis;
use crate::store::Store;
use crate::stress::sale::{DEFAULT_THINK_DELAY, SaleMode, SalePlan, SaleReport, run_sale};
use leasehold::url::Scheme;

/// Runs the sale. With Leasehold, runs it once more without the token check.
pub async fn verify(context: BenchContext<'_>) -> Result<VerifyReport, Fault> {
    let BenchContext {
        args, store, ttl, ..
    } = context;
    check_args(&args.sale, store)?;

    let is_leasehold = args.sale.protocol == Protocol::Leasehold;
    let mut runs = vec![sell(context, is_leasehold).await?];
    if is_leasehold {
        runs.push(sell(context, false).await?);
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
    if store.scheme() == Scheme::Memory {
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

async fn sell(context: BenchContext<'_>, token_check: bool) -> Result<SaleReport, Fault> {
    let args = &context.args.sale;
    let mode = SaleMode {
        protocol: args.protocol,
        token_check,
    };

    let title = mode.to_string();
    let plan = SalePlan {
        store: context.store,
        is_store_temporary: false,
        name: &unique_name(""),
        label: "leasehold bench",
        has_named_buyers: false,
        ttl: context.ttl,
        think_delay: DEFAULT_THINK_DELAY,
        stock: args.stock,
        processes: args.processes,
        buyers: args.buyers,
        kills: args.kill,
        pauses: args.pause,
        ends_when_oversold: true,
        progress_title: (!context.args.is_quiet()).then_some(&title),
        signals: context.signals,
    };
    run_sale(&plan, mode).await
}
