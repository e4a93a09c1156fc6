//! Child processes that put load on a store: starts, messages, pauses and kills them.

use crate::os::child_process::{self, ProcessLink};
use crate::os::{self, json_lines, signals, spawn_local};
use nix::sys::signal::SigSet;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::process::Child;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

/// How long the processes may take to disconnect from the store and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// All child processes of one run, which send messages of type `M`. Those that are left are killed
/// on drop.
#[derive(Debug)]
pub struct ChildProcesses<M> {
    subcommand: &'static str,
    processes: Vec<ChildProcess>,
    sender: UnboundedSender<(usize, Option<M>)>,
    messages: UnboundedReceiver<(usize, Option<M>)>,
}

#[derive(Debug)]
struct ChildProcess {
    process: Child,
    /// `None` once the socket is closed for writing.
    writer: Option<OwnedWriteHalf>,
    exited: bool,
}

impl<M: DeserializeOwned + 'static> ChildProcesses<M> {
    /// Returns an empty group, whose processes will run the hidden `subcommand`.
    pub fn new(subcommand: &'static str) -> ChildProcesses<M> {
        let (sender, messages) = unbounded_channel();
        ChildProcesses {
            subcommand,
            processes: Vec::new(),
            sender,
            messages,
        }
    }

    /// Starts one more process, and sends it `setup`. Must run inside a `LocalSet`.
    ///
    /// # Errors
    /// The operating system cannot create a process or a socket.
    pub fn start(&mut self, setup: &impl Serialize) -> io::Result<()> {
        let index = self.processes.len();
        let (process, socket) = spawn(self.subcommand, setup)?;
        let (reader, writer) = socket.into_split();

        spawn_local(read_messages(index, reader, self.sender.clone()));
        self.processes.push(ChildProcess {
            process,
            writer: Some(writer),
            exited: false,
        });
        Ok(())
    }

    /// Returns a process's index and its next message, or `None` once it has exited. Cancel safe.
    pub async fn next_message(&mut self) -> (usize, Option<M>) {
        self.messages
            .recv()
            .await
            .expect("this group keeps a sender")
    }

    /// Sends a message to a process, which must have sent one before: the write does not wait, and
    /// a new socket is not writable until the runtime has polled it.
    pub fn send(&self, index: usize, message: &impl Serialize) {
        self.processes[index].send(message);
    }

    /// Sends a message to all processes.
    pub fn broadcast(&self, message: &impl Serialize) {
        for child in &self.processes {
            child.send(message);
        }
    }

    /// Returns the ID that the operating system gave a process.
    pub fn pid(&self, index: usize) -> u32 {
        self.processes[index].process.id()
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
            while !self.processes.iter_mut().all(ChildProcess::has_exited) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let _ = timeout(EXIT_TIMEOUT, all_exited).await;
    }
}

impl ChildProcess {
    /// Ignores errors: they mean that the process is dead, which its reader task reports.
    fn send(&self, message: &impl Serialize) {
        if let Some(writer) = &self.writer {
            let _ = writer.try_write(&json_lines::encode(message));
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

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// In a child process, returns the socket to its parent, given the arguments of its subcommand.
///
/// # Errors
/// The subcommand was started by hand.
pub fn connect_to_parent(args: &[OsString]) -> io::Result<ProcessLink> {
    let [fd] = args else {
        return Err(ErrorKind::InvalidInput.into());
    };

    let socket = child_process::parent_link(fd)?;
    // The parent handles the signals that a terminal sends to the whole process group.
    signals::block(&signals::FORWARDED)?;
    Ok(socket)
}

fn spawn(subcommand: &str, setup: &impl Serialize) -> io::Result<(Child, UnixStream)> {
    let mask = SigSet::thread_get_mask()?;
    let input = os::open_dev_null()?;
    let output = os::open_dev_null()?;

    child_process::start(subcommand, setup, |command| {
        // The children exit with this process, even if it is killed.
        os::before_exec(command, mask, || {});
        command.stdin(input).stdout(output);
    })
}

async fn read_messages<M: DeserializeOwned>(
    index: usize,
    reader: OwnedReadHalf,
    sender: UnboundedSender<(usize, Option<M>)>,
) {
    let mut lines = BufReader::new(reader).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        if let Ok(message) = serde_json::from_str(&line) {
            let _ = sender.send((index, Some(message)));
        }
    }
    let _ = sender.send((index, None));
}
