//! `leasehold agent`: holds locks for programs in any language (`docs/internals/protocol.md`).

mod answers;
mod capacities;
mod claims;
mod clients;
mod credentials;
mod hold;
mod host;
mod lines;
mod link;
mod requests;
mod server;
mod session;

use crate::args::Agent;
use crate::os;
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, refused};
use crate::output::stderr::print_message;
use crate::store::Store;
use crate::store::client::on_runtime;
use host::ClientProcess;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::process::{Resource, Rlimit, getppid, getrlimit, setpgid, setrlimit};
use server::{AgentServer, HostSocket};
use session::Session;
use std::cell::Cell;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener as StdListener, UnixStream as StdStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

/// The permissions of a socket, unless the user chooses others: this user only.
const OWN_USER: u32 = 0o600;

/// How long the agent looks for a mistake in the URL before it serves clients.
const FIRST_LOOK: Duration = Duration::from_secs(1);

/// Holds locks until the last client has left.
pub fn agent(args: Agent) -> Result<Code, Fault> {
    if args.detach {
        return detach().map_err(refused);
    }
    if args.socket.is_none() && !io::stdin().is_terminal() && !io::stdout().is_terminal() {
        // Signals to the client's process group, SIGKILL and SIGSTOP too, then reach the client alone,
        // and the agent is left to release its locks.
        let _ = setpgid(None, None);
    }
    // Each client needs a file, and its connections to the store need some more.
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
    on_runtime(serve(args))
}

/// Starts the same command as a process that is no child of the caller. Ctrl-C does not reach it. It
/// has no output, so that the caller's ends with the caller.
#[allow(
    clippy::zombie_processes,
    reason = "this process ends at once, so init takes the child over"
)]
fn detach() -> io::Result<Code> {
    let words = std::env::args_os().skip(1).filter(|word| word != "--detach");
    // By its own path, the agent has the program's name in lists of processes. That needs /proc.
    let mut command = Command::new(std::env::current_exe().unwrap_or_else(|_| os::own_program()));
    command.args(words).stdin(Stdio::inherit()).stdout(os::null()?).stderr(os::null()?);
    command.process_group(0).spawn()?;
    Ok(exit::OK)
}

async fn serve(args: Agent) -> Result<Code, Fault> {
    let end = end_signal().map_err(refused)?;
    if args.store.url.is_some() || args.store.url_file.is_some() {
        check(&Store::choose_any(&args.store.options())?).await?;
    }
    let server = Rc::new(AgentServer::new(args.store.options()));
    let code = Cell::new(exit::OK);
    let end = async { code.set(end.await) };
    match (&args.socket, inherited_listener().map_err(refused)?) {
        (Some(path), listener) => {
            let wrong = |error| Fault::usage(format!("--socket {}: {error}", path.display()));
            // A service manager may have made the socket. Then new clients wait in it while the
            // agent is replaced.
            let socket = match listener {
                Some(listener) => HostSocket::inherited(listener),
                None => HostSocket::bind(path, args.mode.unwrap_or(OWN_USER)).map_err(wrong)?,
            };
            serve_host(&server, socket, args.store.quiet, end).await;
        }
        (None, Some(listener)) => {
            server.accept(&listener, true, server.abandoned()).await;
            remove_private(&listener);
        }
        (None, None) => serve_pipes(&server).await?,
    }
    server.clients.close().await;
    Ok(code.get())
}

/// Finds a mistake in the URL now, not with the first client. A store that is down may come back.
async fn check(store: &Store) -> Result<(), Fault> {
    match timeout(FIRST_LOOK, store.connect_read_only()).await {
        Ok(Err(error)) if error.kind() == leasehold::ErrorKind::Config => Err(error.into()),
        _ => Ok(()),
    }
}

/// Serves all clients until `end`, and those with locks until they have none.
async fn serve_host(
    server: &Rc<AgentServer>,
    socket: HostSocket,
    quiet: bool,
    end: impl Future<Output = ()>,
) {
    let say = |text: &str| {
        if !quiet {
            print_message(text);
        }
    };
    say("serving the programs of this host");
    server.accept(&socket.listener, false, end).await;
    drop(socket);
    say("serving no new clients, and ending with the last lock");
    server.close_idle();
    server.left_alone().await;
}

/// Waits for the first signal to end from now on. Returns the exit code. None of them ends the process: a signal to a whole
/// group of processes also reaches the agent, while its clients still need their locks.
fn end_signal() -> io::Result<impl Future<Output = Code>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hang_up = signal(SignalKind::hangup())?;
    // Java's thread dumps, and the reloads of gunicorn, uWSGI and Node. The handlers stay installed.
    for ignored in [SignalKind::quit(), SignalKind::user_defined1(), SignalKind::user_defined2()] {
        drop(signal(ignored)?);
    }
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => exit::OK,
            _ = interrupt.recv() => Code::of_interrupted_service(),
            _ = hang_up.recv() => exit::OK,
        }
    })
}

/// Returns the standard input as a listening socket, if it is one.
fn inherited_listener() -> io::Result<Option<UnixListener>> {
    let input: OwnedFd = io::stdin().as_fd().try_clone_to_owned()?;
    let socket = StdStream::from(input);
    // A connected socket has a peer, and a pipe is no socket.
    let listens = socket.peer_addr().is_err_and(|error| error.kind() == ErrorKind::NotConnected);
    if !listens {
        return Ok(None);
    }
    let listener = StdListener::from(OwnedFd::from(socket));
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener).map(Some)
}

/// Removes the folder that a client made for the socket of its own agent, where sockets need a path.
fn remove_private(listener: &UnixListener) {
    let address = listener.local_addr().ok();
    let Some(path) = address.as_ref().and_then(|address| address.as_pathname()) else { return };
    let _ = std::fs::remove_file(path);
    // A folder with other files stays.
    let _ = path.parent().map(std::fs::remove_dir);
}

/// Serves the process that started this one, on standard input and output.
async fn serve_pipes(server: &Rc<AgentServer>) -> Result<(), Fault> {
    if io::stdin().is_terminal() {
        print_message(
            "reading requests as lines of JSON until Ctrl-D; `leasehold agent --help` tells more",
        );
    }
    let input = Unblocked::new(io::stdin().as_fd()).map_err(no_pipe)?;
    // Dropped first: if both are one terminal, the input knows how it was.
    let output = Unblocked::new(io::stdout().as_fd()).map_err(no_pipe)?;
    let requests = input.file().and_then(pipe::Receiver::from_file_unchecked).map_err(no_pipe)?;
    let answers = output.file().and_then(pipe::Sender::from_file_unchecked).map_err(no_pipe)?;
    let parent = getppid().map(|pid| pid.as_raw_nonzero().get());
    Session::serve(
        server.context(),
        (requests, answers),
        ClientProcess { pid: parent, is_client: false },
    )
    .await;
    Ok(())
}

/// Names the cause if the input or the output is a file: the operating system cannot wait for one.
fn no_pipe(error: io::Error) -> Fault {
    if error.kind() == ErrorKind::PermissionDenied {
        return Fault::usage(
            "the agent reads and writes pipes, not files: write `cat FILE | leasehold agent | cat`",
        );
    }
    refused(error)
}

/// An input or output that does not block while this exists. A terminal is shared, and the programs
/// that use it afterwards would lose output.
struct Unblocked {
    copy: OwnedFd,
    flags: OFlags,
}

impl Unblocked {
    fn new(fd: BorrowedFd<'_>) -> io::Result<Unblocked> {
        let copy = fd.try_clone_to_owned()?;
        let flags = fcntl_getfl(&copy)?;
        fcntl_setfl(&copy, flags | OFlags::NONBLOCK)?;
        Ok(Unblocked { copy, flags })
    }

    fn file(&self) -> io::Result<File> {
        Ok(File::from(self.copy.try_clone()?))
    }
}

impl Drop for Unblocked {
    fn drop(&mut self) {
        let _ = fcntl_setfl(&self.copy, self.flags);
    }
}
