//! `leasehold demo`: sells one stock without a lock, with a lock, and with a lock and a fence.

mod dashboard;
mod summary;

use crate::args::Demo;
use crate::args::options::{Protocol, StoreOptions};
use crate::os::signals::{self, Signals};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stdout::print;
use crate::store::Store;
use crate::store::client::{block_on, disconnect};
use crate::stress::random_hex;
use crate::stress::sale::{
    DEFAULT_THINK_DELAY, DEFAULT_TTL, SaleMode, SalePlan, SaleReport, run_sale,
};
use leasehold::url::Scheme;
use tempfile::TempDir;

/// One of the three sales.
#[derive(Clone, Copy, Debug)]
struct Round {
    title: &'static str,
    mode: SaleMode,
}

const NO_LOCK: Round = Round {
    title: "without a lock",
    mode: SaleMode {
        protocol: Protocol::None,
        token_check: false,
    },
};

const LOCK: Round = Round {
    title: "with a lock",
    mode: SaleMode {
        protocol: Protocol::Leasehold,
        token_check: false,
    },
};

const LOCK_AND_FENCE: Round = Round {
    title: "with a lock and a fence",
    mode: SaleMode {
        protocol: Protocol::Leasehold,
        token_check: true,
    },
};

/// Runs the three sales, and prints their results. With `--dashboard`, it then keeps selling.
pub fn demo(args: Demo) -> Result<Code, Fault> {
    // With these signals blocked, every exit removes the temporary directory.
    signals::block(&signals::FORWARDED).map_err(os_fault)?;
    if args.dashboard {
        dashboard::check_address(&args.listen)?;
    }
    let (store, directory) = choose_store(&args)?;

    block_on(async {
        let signals = Signals::open().map_err(os_fault)?;
        let plan = SalePlan {
            store: &store,
            is_store_temporary: directory.is_some(),
            name: &format!("leasehold-demo:{:.8}", random_hex()),
            label: "leasehold demo",
            has_named_buyers: false,
            ttl: DEFAULT_TTL,
            think_delay: DEFAULT_THINK_DELAY,
            stock: args.stock,
            processes: args.processes,
            buyers: args.buyers,
            kills: 1,
            pauses: 1,
            ends_when_oversold: false,
            progress_title: None,
            signals: &signals,
        };

        // The first sale needs no store, so it would delay the error for a wrong URL.
        disconnect(store.connect(None).await?).await;

        print(&summary::introduction(&plan))?;
        let results = summary::Results {
            stock: args.stock,
            no_lock: sell(&plan, NO_LOCK).await?,
            lock: sell(&plan, LOCK).await?,
            lock_and_fence: sell(&plan, LOCK_AND_FENCE).await?,
        };
        print(&results.to_text())?;

        if !results.lock_and_fence.ok {
            return Ok(exit::VIOLATED);
        }
        if args.dashboard {
            return dashboard::serve_while_selling(&plan, &args.listen).await;
        }
        Ok(exit::OK)
    })
}

/// Returns the store that the options name, or else a lock file and its temporary directory.
fn choose_store(args: &Demo) -> Result<(Store, Option<TempDir>), Fault> {
    if args.url.is_none() && args.url_file.is_none() {
        let directory = TempDir::with_prefix("leasehold-demo-").map_err(|error| {
            Fault::usage(format!(
                "cannot create a temporary directory: {error}; set TMPDIR to a writable one"
            ))
        })?;
        let store = Store::from_file(&directory.path().join("locks.db"))?;
        return Ok((store, Some(directory)));
    }

    let options = StoreOptions {
        url: args.url.clone(),
        url_file: args.url_file.clone(),
        fallback: None,
        quiet: false,
    };
    let store = Store::choose_any(&options)?.without_fallback();
    if store.scheme() == Scheme::Memory {
        return Err(Fault::usage(
            "the buyers are processes, which cannot share memory:; omit --url to use a temporary file",
        ));
    }
    Ok((store, None))
}

async fn sell(plan: &SalePlan<'_>, round: Round) -> Result<SaleReport, Fault> {
    print(&format!("Selling {}...\n", round.title))?;

    let plan = SalePlan {
        progress_title: Some(round.title),
        ..*plan
    };
    run_sale(&plan, round.mode).await
}
