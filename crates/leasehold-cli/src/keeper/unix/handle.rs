//! The handle through which `leasehold` starts a keeper, talks to it, and cleans up if it dies.

use super::signal_target::SignalTarget;
use super::{SUBCOMMAND, tree};
use crate::keeper::messages::{KeeperEvent, KeeperRequest, KeeperSetup};
use crate::os::{self, child_process, json_lines};
use rustix::process::{Pid, Signal, WaitOptions, getpid, waitpid};
use std::collections::HashSet;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Child;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::UnixStream;

/// A running keeper.
#[derive(Debug)]
pub struct KeeperHandle {
    process: Child,
    stream: UnixStream,
    received: Vec<u8>,
    /// Requests that were not written to the socket yet.
    unsent: Vec<u8>,
    /// Children that this process had before the keeper. They are never signalled.
    spared: HashSet<Pid>,
    /// The command's process group, which is killed too where the process tree is not visible.
    target: SignalTarget,
}

impl KeeperHandle {
    /// Starts a keeper. The keeper starts `command` with these additions to the environment.
    ///
    /// # Errors
    /// Fails if the process or its socket cannot be created.
    pub fn start(
        setup: &KeeperSetup,
        command: &[OsString],
        env: &[(String, String)],
    ) -> io::Result<KeeperHandle> {
        // If the keeper dies, the command's orphans become our children instead of those of init.
        os::adopt_orphans()?;
        let spared = tree::children_of(getpid());

        let (process, stream) = child_process::start(SUBCOMMAND, setup, |keeper| {
            let env = env.iter().map(|(key, value)| (key, value));
            keeper
                .args(&setup.more_claims)
                .arg("--")
                .args(command)
                .envs(env)
                .process_group(0);
        })?;

        let received = Vec::new();
        let unsent = Vec::new();
        let target = SignalTarget::Nothing;
        Ok(KeeperHandle {
            process,
            stream,
            received,
            unsent,
            spared,
            target,
        })
    }

    /// Returns the keeper's process id.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    /// Returns the names of the command's processes.
    pub fn process_names(&self) -> Vec<String> {
        tree::descendant_names(self.pid())
    }

    /// Sends a request without blocking. What cannot be written at once stays in `unsent` until
    /// [`KeeperHandle::next_event`] writes it. That also happens on a new socket, which Tokio
    /// treats as not writable until it has polled it.
    pub fn send(&mut self, request: KeeperRequest) {
        self.unsent.extend(json_lines::encode(&request));
        self.flush();
    }

    fn flush(&mut self) {
        match self.stream.try_write(&self.unsent) {
            Ok(count) => drop(self.unsent.drain(..count)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            // The keeper is dead, which the next read detects.
            Err(_) => self.unsent.clear(),
        }
    }

    /// Returns the next event, or `None` if the keeper died. Flushes requests meanwhile. Cancel
    /// safe.
    pub async fn next_event(&mut self) -> Option<KeeperEvent> {
        loop {
            if let Some(event) = json_lines::decode_next(&mut self.received) {
                if let KeeperEvent::Started(group) = event {
                    self.target = SignalTarget::Group(group);
                }
                return Some(event);
            }

            let interest = if self.unsent.is_empty() {
                Interest::READABLE
            } else {
                Interest::WRITABLE
            };
            let ready = self
                .stream
                .ready(Interest::READABLE | interest)
                .await
                .ok()?;
            if ready.is_writable() {
                self.flush();
            }

            let mut bytes = [0; 1024];
            match self.stream.try_read(&mut bytes) {
                Ok(0) => return None,
                Ok(count) => self.received.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return None,
            }
        }
    }

    /// Waits for the keeper to exit after its last event.
    pub fn wait_for_exit(mut self) {
        let _ = self.process.wait();
    }

    /// Kills all processes that a dead keeper left behind. Returns how many cannot be killed.
    pub async fn clean_up(mut self) -> usize {
        let _ = self.process.kill();
        let _ = self.process.wait();

        // One round is not enough: a process may fork meanwhile, and a killed one stays a child
        // until it is reaped.
        loop {
            let count = tree::kill_all(getpid(), &self.spared);
            self.target.signal(Signal::KILL);
            self.target.reap();
            for child in tree::children_of(getpid()).difference(&self.spared) {
                let _ = waitpid(Some(*child), WaitOptions::NOHANG);
            }

            if (tree::children_of(getpid()).is_subset(&self.spared) && self.target.is_gone())
                || (count.unkillable > 0 && count.signalled == count.unkillable)
            {
                return count.unkillable;
            }

            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};
    use std::process::Command;

    /// Neither a new socket that the runtime has not polled nor a full one is writable.
    #[tokio::test]
    async fn requests_are_buffered_while_socket_is_not_writable() {
        let (ours, peer) = std::os::unix::net::UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut keeper = KeeperHandle {
            process: Command::new("true").spawn().unwrap(),
            stream: UnixStream::from_std(ours).unwrap(),
            received: Vec::new(),
            unsent: Vec::new(),
            spared: HashSet::new(),
            target: SignalTarget::Nothing,
        };
        let requests = 50_000;

        (0..requests).for_each(|signal| keeper.send(KeeperRequest::Signal(signal)));
        let reader = std::thread::spawn(move || {
            let lines = BufReader::new(peer).lines().map(|line| line.unwrap());
            lines.take(requests as usize).collect::<Vec<String>>()
        });

        assert_eq!(
            keeper.next_event().await,
            None,
            "the reader closes the socket when it is done"
        );
        let received = reader.join().unwrap();
        assert_eq!(received.len(), requests as usize);
        assert_eq!(
            received.last().unwrap(),
            &format!("{{\"Signal\":{}}}", requests - 1)
        );
        keeper.wait_for_exit();
    }
}
