//! A process that releases the first locks of a run that is killed while it waits for another.
//!
//! The keeper does this once the command runs, but it starts only after the last grant.

use super::abandoned_holds;
use super::messages::HeldLock;
use crate::os::child_process::{self, ProcessLink};
use crate::os::{json_lines, signals};
use std::ffi::OsString;
use std::io::{self, ErrorKind, Read, Write};
use std::process::{Child, ExitCode, Stdio};

/// The hidden subcommand that runs a standby: `leasehold __standby FD`.
pub const SUBCOMMAND: &str = "__standby";

/// A running standby. Dropping it kills the process, which must happen before the command starts:
/// the standby would release the locks without waiting for the command's processes.
#[derive(Debug)]
pub struct Standby {
    process: Child,
    socket: ProcessLink,
}

impl Standby {
    /// Starts a standby for one lock.
    ///
    /// # Errors
    /// Fails if the process or its socket cannot be created.
    pub fn start(hold: &HeldLock) -> io::Result<Standby> {
        // A signal to the process group of the run must not reach it.
        let (process, socket) = child_process::start_in_new_group(SUBCOMMAND, hold, |standby| {
            standby.stdin(Stdio::null()).stdout(Stdio::null());
        })?;
        Ok(Standby { process, socket })
    }

    /// Adds a lock. If the standby has died, a killed run leaves that lock to expire.
    pub fn add(&mut self, hold: &HeldLock) {
        let _ = self.socket.write_all(&json_lines::encode(hold));
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        // Kill it before the socket closes, which it would take for the death of this process.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Waits for the parent process to die, then releases the locks that it has sent.
pub fn main(args: &[OsString]) -> ExitCode {
    let mut received = match read_until_parent_dies(args) {
        Ok(received) => received,
        Err(error) => {
            eprintln!("leasehold: internal command, not for use by hand: {error}");
            return crate::output::exit::USAGE.into();
        }
    };

    // No command has run, so neither `--min-hold` nor `--lock-delay` applies. The arguments of
    // `release` below say that the job is not done, and that an outage is not waited for.
    let holds = std::iter::from_fn(|| json_lines::decode_next::<HeldLock>(&mut received));
    let holds: Vec<_> = holds
        .map(|hold| HeldLock {
            delay_ms: 0,
            ..hold
        })
        .collect();

    abandoned_holds::release(&holds, false, crate::os::now());
    ExitCode::SUCCESS
}

fn read_until_parent_dies(args: &[OsString]) -> io::Result<Vec<u8>> {
    let mut socket = child_process::parent_link(args.first().ok_or(ErrorKind::InvalidInput)?)?;
    signals::block_all()?;

    let mut received = Vec::new();
    socket.read_to_end(&mut received)?;
    Ok(received)
}
