//! The handle through which `leasehold` starts a keeper, talks to it, and cleans up if it dies.

use super::tree::{self, KeeperMarkers};
use super::{SUBCOMMAND, claims, read_messages};
use crate::keeper::messages::{KeeperEvent, KeeperRequest, KeeperSetup};
use crate::os::Pid;
use crate::os::child_process::{self, ProcessLink};
use crate::os::json_lines::encode;
use std::ffi::OsString;
use std::io::{self, BufReader, Write};
use std::process::Child;
use std::sync::mpsc::{Sender, channel};
use std::thread::Builder;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// A running keeper.
#[derive(Debug)]
pub struct KeeperHandle {
    process: Child,
    markers: KeeperMarkers,
    requests: Sender<KeeperRequest>,
    events: UnboundedReceiver<KeeperEvent>,
}

impl KeeperHandle {
    /// Starts a keeper. The keeper starts `command` with these additions to the environment.
    ///
    /// # Errors
    /// Fails if the process, its job or a pipe cannot be created.
    pub fn start(
        setup: &KeeperSetup,
        command: &[OsString],
        env: &[(String, String)],
    ) -> io::Result<KeeperHandle> {
        let (process, ProcessLink { input, mut output }) =
            child_process::spawn_in_new_group(SUBCOMMAND, |keeper| {
                keeper
                    .arg("--")
                    .args(command)
                    .envs(env.iter().map(|(key, value)| (key, value)));
            })?;

        // The markers are a named job for the keeper and its descendants, and a named object for
        // each claim. Nested runs find the keeper by them, and `clean_up` kills that job.
        let markers = KeeperMarkers::create(process.id(), claims(setup, env))?;
        markers.job.assign(&process)?;

        // These pipes block, so each has a thread.
        let (requests, unsent) = channel();
        let (sender, events) = unbounded_channel();
        Builder::new().spawn(move || {
            read_messages(BufReader::new(input), |event| _ = sender.send(event));
        })?;

        // The keeper starts nothing before its setup, so all its descendants are in the job.
        let lines = [encode(setup)]
            .into_iter()
            .chain(unsent.into_iter().map(|request| encode(&request)));
        // The braces move `lines` into a temporary, which `try_for_each` can borrow mutably.
        Builder::new().spawn(move || { lines }.try_for_each(|line| output.write_all(&line)))?;

        Ok(KeeperHandle {
            process,
            markers,
            requests,
            events,
        })
    }

    /// Returns the keeper's process id.
    pub fn pid(&self) -> Pid {
        self.process.id()
    }

    /// Returns the names of the command's processes.
    pub fn process_names(&self) -> Vec<String> {
        tree::descendant_names(self.pid())
    }

    /// Sends a request. If the keeper is dead, [`KeeperHandle::next_event`] reports that.
    pub fn send(&mut self, request: KeeperRequest) {
        let _ = self.requests.send(request);
    }

    /// Returns the next event, or `None` if the keeper died. Cancel safe.
    pub async fn next_event(&mut self) -> Option<KeeperEvent> {
        self.events.recv().await
    }

    /// Waits for the keeper to exit after its last event.
    pub fn wait_for_exit(mut self) {
        let _ = self.process.wait();
    }

    /// Kills all processes of a dead keeper. Returns how many cannot be killed: in a job, none.
    pub async fn clean_up(self) -> usize {
        self.markers.signal_loss_to_nested();
        while !self.markers.job.is_empty() {
            self.markers.job.terminate();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        0
    }
}
