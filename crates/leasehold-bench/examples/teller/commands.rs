//! Reads a teller's commands and reports their outcomes, also for `suites/rust-orms`.

use leasehold::fence::FenceError;
use leasehold::{Client, ErrorKind, LockSet};
use serde::Deserialize;
use std::error::Error;
use std::time::Duration;
use std::{env, io};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// A withdrawal reads and then writes, so that a fence that comes too late loses an update.
pub(crate) const READ: &str = "SELECT balance FROM account WHERE id = 7";

pub(crate) fn write_statement(balance: i32) -> String {
    format!("UPDATE account SET balance = {balance} WHERE id = 7")
}

pub(crate) const SAVEPOINT_ENDS: [&str; 2] = ["RELEASE SAVEPOINT own", "ROLLBACK TO SAVEPOINT own"];

#[derive(Deserialize)]
#[serde(tag = "scenario", rename_all = "lowercase")]
pub(crate) enum Scenario {
    Example,
    Pay { order: i64 },
    Savepoints,
    Outside,
}

#[derive(Deserialize)]
struct Command {
    #[serde(flatten)]
    scenario: Scenario,
    names: Vec<String>,
    ttl: f64,
}

/// Plays each command on the database at `url`. `E` is the error type of the layer's driver.
pub(crate) async fn serve<E, F>(
    url: &str,
    play: fn(Scenario, LockSet, String) -> F,
) -> Result<(), BoxError>
where
    E: Error + 'static,
    F: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    let client = Client::connect(&env::var("LEASEHOLD_URL")?).await?;

    for line in io::stdin().lines() {
        let command: Command = serde_json::from_str(&line?)?;
        let ttl = Duration::from_secs_f64(command.ttl);
        let locks = client.lock_all(command.names)?.with(|lock| lock.ttl(ttl));

        // Spawning proves that the manual's futures are `Send`, as a web framework requires.
        let mut interrupts = signal(SignalKind::interrupt())?;
        let mut task = tokio::spawn(play(command.scenario, locks, url.to_owned()));
        let result = tokio::select! {
            result = &mut task => result?,
            _ = interrupts.recv() => {
                task.abort();
                task.await.unwrap_or_else(|cancelled| Err(cancelled.into()))
            }
        };

        let (outcome, detail) = match result {
            Ok(()) => ("done", String::new()),
            Err(error) => (outcome_of::<E>(&error), format!("{error} ({error:?})")),
        };
        let report = serde_json::json!({ "outcome": outcome, "detail": detail });
        println!("{report}");
    }
    Ok(())
}

fn outcome_of<E: Error + 'static>(error: &BoxError) -> &'static str {
    if error.downcast_ref().map(leasehold::Error::kind) == Some(ErrorKind::Lost) {
        return "lost";
    }

    match error.downcast_ref::<FenceError<E>>() {
        Some(FenceError::Stale) => "stale",
        Some(FenceError::NoTransaction | FenceError::Invalid(_)) => "invalid",
        _ => "failed",
    }
}
