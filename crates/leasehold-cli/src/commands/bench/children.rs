//! The parent's side of the buyer processes: starts, messages, pauses and kills them.

use super::buyer::SUBCOMMAND;
use super::messages::{BuyerMessage, BuyerSetup, ShopMessage, ShopReply};
use super::shop::Buyer;
use crate::os::{self, child_process, json_lines};
use nix::sys::signal::SigSet;
use rustix::process::{Pid, Signal, kill_process};
use std::io;
use std::process::Child;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

/// How long the processes may take to disconnect from the store and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// All buyer processes of one run. Those that are left are killed on drop.
#[derive(Debug)]
pub struct BuyerProcesses {
    processes: Vec<BuyerProcess>,
    messages: UnboundedReceiver<(usize, Option<BuyerMessage>)>,
}

#[derive(Debug)]
struct BuyerProcess {
    process: Child,
    /// `None` once the socket is closed for writing.
    writer: Option<OwnedWriteHalf>,
    exited: bool,
}

impl BuyerProcesses {
    /// Starts `count` processes. Must run inside a `LocalSet`.
    ///
    /// # Errors
    /// The operating system cannot create a process or a socket.
    pub fn start(count: u32, setup: &BuyerSetup) -> io::Result<BuyerProcesses> {
        let (sender, messages) = unbounded_channel();
        let mut children = BuyerProcesses {
            processes: Vec::new(),
            messages,
        };

        for index in 0..count as usize {
            let (process, socket) = spawn(setup)?;
            let (reader, writer) = socket.into_split();
            tokio::task::spawn_local(read_messages(index, reader, sender.clone()));
            children.processes.push(BuyerProcess {
                process,
                writer: Some(writer),
                exited: false,
            });
        }

        Ok(children)
    }

    /// Returns a process's index and its next message, or `None` once it has exited. Cancel safe.
    pub async fn next_message(&mut self) -> (usize, Option<BuyerMessage>) {
        self.messages
            .recv()
            .await
            .expect("each reader task sends `None` before it exits")
    }

    /// Notifies all processes that the shop is open.
    pub fn open_shop(&self) {
        self.processes
            .iter()
            .for_each(|child| child.send(ShopMessage::Open));
    }

    /// Sends a reply to a buyer.
    pub fn reply(&self, (process, buyer): Buyer, reply: ShopReply) {
        self.processes[process].send(ShopMessage::To(buyer, reply));
    }

    /// Kills a process, and waits until it is dead.
    pub fn kill(&mut self, index: usize) {
        self.processes[index].kill();
    }

    /// Pauses a process with SIGSTOP.
    pub fn pause(&self, index: usize) {
        self.processes[index].signal(Signal::STOP);
    }

    /// Resumes a paused process.
    pub fn resume(&self, index: usize) {
        self.processes[index].signal(Signal::CONT);
    }

    /// Returns true if the process was killed or is known to have exited.
    pub fn is_dead(&self, index: usize) -> bool {
        self.processes[index].exited
    }

    /// Closes every socket, so that the processes release their locks, and waits until they exit.
    /// Kills those that take too long, or all of them if this future is dropped.
    pub async fn shutdown(mut self) {
        for child in &mut self.processes {
            child.writer = None;

            // A paused process would never see that its socket is closed.
            child.signal(Signal::CONT);
        }

        let all_exited = async {
            while !self.processes.iter_mut().all(BuyerProcess::has_exited) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let _ = timeout(EXIT_TIMEOUT, all_exited).await;
    }
}

impl BuyerProcess {
    /// Ignores errors: they mean that the process is dead, which its reader task reports.
    fn send(&self, message: ShopMessage) {
        if let Some(writer) = &self.writer {
            let _ = writer.try_write(&json_lines::encode(&message));
        }
    }

    fn signal(&self, signal: Signal) {
        if !self.exited {
            let _ = kill_process(Pid::from_child(&self.process), signal);
        }
    }

    fn kill(&mut self) {
        if !self.has_exited() {
            let _ = self.process.kill();
            let _ = self.process.wait();
            self.exited = true;
        }
    }

    fn has_exited(&mut self) -> bool {
        self.exited = self.exited || matches!(self.process.try_wait(), Ok(Some(_)) | Err(_));
        self.exited
    }
}

impl Drop for BuyerProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

fn spawn(setup: &BuyerSetup) -> io::Result<(Child, UnixStream)> {
    let mask = SigSet::thread_get_mask()?;
    let input = os::open_dev_null()?;
    let output = os::open_dev_null()?;

    child_process::start(SUBCOMMAND, setup, |command| {
        // The buyers exit with this process, even if it is killed.
        os::before_exec(command, mask, || {});
        command.stdin(input).stdout(output);
    })
}

async fn read_messages(
    index: usize,
    reader: OwnedReadHalf,
    sender: UnboundedSender<(usize, Option<BuyerMessage>)>,
) {
    let mut lines = BufReader::new(reader).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        if let Ok(message) = serde_json::from_str(&line) {
            let _ = sender.send((index, Some(message)));
        }
    }
    let _ = sender.send((index, None));
}
