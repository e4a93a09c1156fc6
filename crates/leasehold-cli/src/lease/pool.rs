//! Acquires any member of a pool for a command, with the messages about its wait.

use super::lock::apply_policy;
use crate::args::options::LockOptions;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use leasehold::{Client, Error, Guard, LockPool};
use std::time::Duration;

/// The pool that a command names.
#[derive(Clone, Copy, Debug)]
pub struct PoolRequest<'a> {
    /// The pool's name.
    pub name: &'a str,
    /// Its members, without duplicates.
    pub members: &'a [String],
    /// The policy of each member.
    pub options: &'a LockOptions,
    /// True if a member in cooldown is taken when none is free (`--reopen`).
    pub skips_cooldown: bool,
}

impl PoolRequest<'_> {
    /// Acquires a member, within `timeout` if there is one.
    ///
    /// # Errors
    /// [`exit::BUSY`] if no member became free, or another [`Fault`].
    pub async fn acquire(self, client: &Client, timeout: Option<Duration>) -> Result<Guard, Fault> {
        let pool = client
            .pool(self.name, self.members)?
            .with(|lock| apply_policy(lock, self.options).full_ttl(true));

        if self.skips_cooldown {
            if let Some(guard) = pool.try_acquire().await? {
                return Ok(guard);
            }
            self.reopen_one(client).await?;
        }

        let granted = match timeout {
            Some(timeout) => pool.acquire_timeout(timeout).await?,
            None => Some(pool.acquire().await?),
        };
        granted.ok_or_else(|| self.busy_fault())
    }

    /// The run needs one member, so the others keep their cooldown.
    async fn reopen_one(self, client: &Client) -> Result<(), Error> {
        for member in LockPool::member_names(self.name, self.members)? {
            if client.reopen(member).await? {
                break;
            }
        }
        Ok(())
    }

    fn busy_fault(self) -> Fault {
        let message = format!(
            "{} was not granted: no member of the pool (size {}) was found free",
            self.name,
            self.members.len()
        );
        Fault::new(exit::BUSY, message)
    }

    /// Tells the user what the command waits for.
    pub fn print_wait(self) {
        let size = self.members.len();
        print_message(format_args!(
            "waiting for {}: any member of a pool of {size}",
            self.name
        ));
    }
}
