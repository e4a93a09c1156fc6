//! Transfers money between accounts in all directions, without deadlocks.
//! Run it with `cargo run -p leasehold --example transfers [URL]`.

use leasehold::{Client, Error};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;
use tokio::{task::JoinSet, time::sleep};

const ACCOUNTS: usize = 3;

/// Balances as in files or external systems: reading and writing are two steps.
type Bank = [AtomicI64; ACCOUNTS];

async fn add(bank: &Bank, account: usize, amount: i64) {
    let before = bank[account].load(Relaxed);
    sleep(Duration::from_millis(1)).await;
    bank[account].store(before + amount, Relaxed);
}

async fn transfer(client: &Client, bank: &Bank, from: usize, to: usize) -> Result<(), Error> {
    // The locks are acquired in name order, so an opposite transfer cannot cause a deadlock.
    let locks = client.lock_all([from, to].map(|account| format!("account:{account}")))?;
    let guards = locks.acquire().await?;
    add(bank, from, -1).await;
    add(bank, to, 1).await;
    guards.release().await?;
    Ok(())
}

/// Sends one coin from each account to each other one, ten times. Returns the final balances.
pub(crate) async fn run(url: &str) -> Result<Vec<i64>, Error> {
    let client = Client::connect(url).await?;
    let bank = Arc::new(Bank::default());
    let mut transfers = JoinSet::new();
    for number in 0..10 * ACCOUNTS * (ACCOUNTS - 1) {
        let client = client.clone();
        let bank = Arc::clone(&bank);
        let from = number % ACCOUNTS;
        let to = (from + 1 + number / ACCOUNTS % (ACCOUNTS - 1)) % ACCOUNTS;
        transfers.spawn(async move { transfer(&client, &bank, from, to).await });
    }
    transfers
        .join_all()
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    Ok(bank.iter().map(|balance| balance.load(Relaxed)).collect())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "memory:".into());
    println!(
        "balances after equal transfers in and out: {:?}",
        run(&url).await?
    );
    Ok(())
}
