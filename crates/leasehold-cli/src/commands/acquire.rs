//! `leasehold acquire`: a lock that outlives this process, for steps that run in other processes.

use crate::args::{Acquire, parse_claim};
use crate::lease::acquire::{LockClient, LockRequest, unless_signalled};
use crate::lease::detached::PROGRAM_PREFIX;
use crate::os;
use crate::os::signals::{self, Signals};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stdout::{print, to_json, write_all};
use crate::output::view::millis;
use crate::store::client::{block_on, disconnect};
use crate::store::{Store, reject_local_cooldown};
use leasehold::Detached;
use leasehold::internal::PoolMembers;
use leasehold::internal::text::quoted;
use serde::Serialize;
use std::time::Duration;
use tokio::time::timeout;

/// How long past `--wait` the store may take to confirm that the lock is detached.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize)]
struct AcquireOutput {
    name: String,
    claim: String,
    token: u64,
    lease_left_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<String>,
    #[serde(skip)]
    store: Store,
}

impl AcquireOutput {
    /// Scripts pass this to `eval`, so the member is quoted if it needs to be.
    fn to_assignments(&self) -> String {
        let mut text = format!("claim={}\ntoken={}\n", self.claim, self.token);
        if let Some(member) = &self.member {
            text += &format!("member={}\n", quoted(member));
        }
        text
    }
}

/// Acquires and detaches the lock, and prints its claim id.
pub fn acquire(args: Acquire) -> Result<Code, Fault> {
    let result = try_acquire(&args);
    let waiting = args.waiting.to_options();
    let is_busy = matches!(&result, Err(fault) if fault.code == exit::BUSY);

    let output = match result.map_err(|fault| waiting.apply_busy_exit(fault)) {
        Ok(output) => output,
        Err(fault) => {
            if !args.json {
                fail_eval(fault.code)?;
            }

            let is_hidden = is_busy && waiting.hides_busy(args.store.quiet);
            return if is_hidden {
                Ok(fault.code)
            } else {
                Err(fault)
            };
        }
    };

    let text = if args.json {
        to_json(&output)
    } else {
        output.to_assignments()
    };

    // A closed pipe is an error too: without the claim id, the lock could not be released.
    if let Err(error) = write_all(&text) {
        let is_released = block_on(release(&output)).is_ok();
        let outcome = if is_released {
            "so the lock was released"
        } else {
            "and the lock is held until its TTL expires"
        };
        let message = format!("the claim could not be printed ({error}), {outcome}");
        return Err(Fault::new(exit::UNAVAILABLE, message));
    }

    Ok(exit::OK)
}

async fn release(output: &AcquireOutput) -> Result<(), Fault> {
    let client = output.store.connect(None).await?;
    client
        .detached_hold(&output.name, parse_claim(&output.claim)?)?
        .release()
        .await?;
    disconnect(client).await;
    Ok(())
}

/// Makes `eval $(leasehold acquire …)` fail. With empty output `eval` would succeed, and the script
/// would continue without the lock.
pub fn fail_eval(code: Code) -> Result<(), Fault> {
    // Command substitution reads through a pipe. Print nothing to a terminal or a file.
    if !os::files::is_output_piped() {
        return Ok(());
    }

    // `(exit N)` only makes `eval` fail. With `--busy-exit 0`, `eval` would then succeed, so the
    // script itself must exit instead.
    print(&if code == exit::OK {
        "exit 0\n".into()
    } else {
        format!("(exit {code})\n")
    })
}

fn try_acquire(args: &Acquire) -> Result<AcquireOutput, Fault> {
    signals::block(&signals::FORWARDED).map_err(os_fault)?;

    if let Some(members) = args.pool.members() {
        PoolMembers::new(&args.name, members)?;
    }

    let options = args.store.to_options();
    reject_local_cooldown(&options, args.policy.min_hold)?;
    let store = Store::choose(&options)?;
    if store.fallback().is_some() {
        let message = "with a fallback, a lock cannot outlive its process; put the steps into one `leasehold run`";
        return Err(Fault::usage(message));
    }

    let (detached, member) = block_on(acquire_and_detach(args, &store))?;
    Ok(AcquireOutput {
        name: detached.resource.to_string(),
        claim: detached.claim.to_string(),
        token: detached.token.as_u64(),
        lease_left_ms: millis(detached.deadline.since(os::now())),
        member,
        store,
    })
}

/// Also returns the member, for a pool.
async fn acquire_and_detach(
    args: &Acquire,
    store: &Store,
) -> Result<(Detached, Option<String>), Fault> {
    let signals = Signals::open().map_err(os_fault)?;
    let lock = args.policy.to_options(args.share.into());
    let request = LockRequest {
        lock,
        members: args.pool.members(),
        count: 1,
        waiting: args.waiting.to_options(),
        // A store does not record the TTL, so `renew` and `run --claim` read it from this name.
        program: format!(
            "{PROGRAM_PREFIX}{}--ttl {}",
            lock.share,
            humantime::format_duration(lock.ttl())
        ),
        skips_cooldown: false,
        is_candidate: false,
        quiet: args.store.quiet,
    };

    let mut client = LockClient::new(&request, store);
    let guard = match client.acquire(&args.name, &signals).await {
        Ok(mut guards) => guards.remove(0),
        Err(fault) => {
            client.abort().await;
            return Err(fault);
        }
    };

    let member = guard.member().map(str::to_owned);
    let limit = client
        .time_left()
        .unwrap_or(Duration::MAX)
        .saturating_add(DETACH_TIMEOUT);
    // If the store stops responding, `detach` takes a whole TTL. Dropping it releases the lock.
    let detaching = async {
        let detached = timeout(limit, guard.detach()).await;
        Ok(detached.map_err(|_| client.timeout_fault(&args.name))??)
    };
    let detached = unless_signalled(&signals, detaching).await;

    client.disconnect().await;
    Ok((detached?, member))
}
