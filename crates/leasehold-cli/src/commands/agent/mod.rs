//! `leasehold agent`: holds locks for programs in any language (`docs/internals/protocol.md`).
//!
//! An agent runs in one of three ways. A *shared* agent serves a `--socket` until it gets a signal.
//! A *private* agent serves the socket of the client that started it, until its last connection
//! closes. Without a socket, it serves its parent on stdin and stdout.
//!
//! A signal often goes to a whole process group, whose clients then clean up under their locks. So
//! an agent outlasts a signal while clients need it. It also leaves its client's process group, or
//! `kill -9` of that group would leave the locks until their TTL expires.

mod busy;
mod capacities;
mod claims;
mod clients;
mod credentials;
mod detached;
mod extended;
mod hold;
mod instance;
mod lines;
mod link;
mod orphans;
mod presence;
mod requests;
mod responses;
mod server;
mod session;
mod subprocesses;
mod ticket;
mod worker;

use crate::args::Agent;
use crate::os::DAEMON_VARIABLE;
use crate::os::listener::{self, AgentListener};
use crate::os::procfs::DAEMON_AGENT_NAME;
use crate::os::service::{self, StandardStreams};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stderr::{flush_before_exit, print_message};
use crate::store::Store;
use crate::store::client::block_on;
use server::AgentServer;
use session::Session;
use std::cell::Cell;
use std::io::{self, ErrorKind, IsTerminal};
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;

/// How long the agent tries the store at startup, to detect an invalid URL.
const URL_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Holds locks until the last client has disconnected.
pub fn agent(args: Agent) -> Result<Code, Fault> {
    if args.detach && args.socket.is_none() && !listener::IS_INHERITED {
        return Err(Fault::usage(
            r"on Windows, --detach needs --socket \\.\pipe\NAME",
        ));
    }

    // On Unix, this starts a copy of the agent in the background, and this process exits.
    if args.detach && listener::detach().map_err(os_fault)? {
        return Ok(exit::OK);
    }

    if args.socket.is_none() && !io::stdin().is_terminal() && !io::stdout().is_terminal() {
        // Signals to the client's process group, including SIGKILL and SIGSTOP, then reach only the
        // client, and the agent survives to release its locks.
        service::leave_group();
    }

    // Each client needs a file descriptor, and its connections to the store need several more.
    service::raise_file_limit();

    if cfg!(target_os = "linux") {
        name_process();
    }

    block_on(serve(args))
}

/// Sets the name that `ps` shows. Go's embedded binary would otherwise be named after its file
/// descriptor. The Python client reaps zombies named `leasehold-agent`, so only an agent that has
/// left its parent gets that name: no other code waits for its exit.
fn name_process() {
    let is_daemon = std::env::var_os(DAEMON_VARIABLE).is_some();
    let name = if is_daemon {
        DAEMON_AGENT_NAME
    } else {
        "leasehold"
    };
    let _ = std::fs::write("/proc/self/comm", name);
}

async fn serve(args: Agent) -> Result<Code, Fault> {
    // No signal may terminate the process: a signal to a whole process group also reaches the
    // agent, while its clients still need their locks.
    let signal = service::agent_shutdown_signal().map_err(os_fault)?;

    if args.store.url.is_some() || args.store.url_file.is_some() {
        check_url(&Store::choose_any(&args.store.to_options())?).await?;
    }

    let is_shared = args.socket.is_some() && !args.detach;
    let server = Rc::new(AgentServer::new(args.store.to_options(), is_shared));
    let code = Cell::new(exit::OK);
    let shutdown = async { code.set(Code::from_shutdown(signal.await)) };

    let bind = |path: &Path| {
        let to_fault = |error| Fault::usage(format!("--socket {}: {error}", path.display()));
        AgentListener::bind(path, args.mode).map_err(to_fault)
    };
    // A service manager may own the socket, so that new clients queue up during an agent restart.
    let listener = match AgentListener::inherited().map_err(os_fault)? {
        None => args.socket.as_deref().map(bind).transpose()?,
        inherited => inherited,
    };

    // This future counts from its first poll, so it does not concern an idle shared agent.
    let mut cleanup_timeout = pin!(server.presence.cleanup_timeout());

    match listener {
        Some(listener) if is_shared => {
            serve_shared(&server, listener, args.store.quiet, shutdown).await;
        }
        Some(mut listener) => {
            let is_late = tokio::select! {
                () = server.accept(&mut listener, true, server.wait_until_unused()) => false,
                () = &mut cleanup_timeout => true,
            };
            listener.remove_private_dir();
            if is_late {
                exit_without_cleanup(code.get());
            }
        }
        None => {
            // `select!` must not drop the session, and with it the guards.
            let mut serving = pin!(serve_stdio(&server));
            tokio::select! {
                result = &mut serving => result?,
                () = &mut cleanup_timeout => exit_without_cleanup(code.get()),
            }
        }
    }

    let mut cleanup = pin!(async {
        server.wait_until_empty().await;
        server.clients.close().await;
    });
    tokio::select! {
        () = &mut cleanup => Ok(code.get()),
        () = cleanup_timeout => exit_without_cleanup(code.get()),
    }
}

/// Exits as a killed agent would. Dropping the guards could release a lock without its lock delay.
fn exit_without_cleanup(code: Code) -> ! {
    print_message(
        "warning: the store has not confirmed all releases, so some locks stay until they expire",
    );
    flush_before_exit();
    std::process::exit(code.into())
}

/// Reports an invalid URL at startup. A store that is down is accepted, since it may recover.
async fn check_url(store: &Store) -> Result<(), Fault> {
    match timeout(URL_CHECK_TIMEOUT, store.connect_read_only()).await {
        Ok(Err(error)) if error.kind() == leasehold::ErrorKind::Config => Err(error.into()),
        _ => Ok(()),
    }
}

/// Serves all clients until `shutdown`, and then closes each connection once it has no lock.
async fn serve_shared(
    server: &Rc<AgentServer>,
    mut listener: AgentListener,
    quiet: bool,
    shutdown: impl Future<Output = ()>,
) {
    let log = |text: &str| {
        if !quiet {
            print_message(text);
        }
    };

    log("serving the programs of this host");
    server.accept(&mut listener, false, shutdown).await;

    drop(listener);
    log("accepting no new clients; exiting once the last lock is released");
    server.close_idle();
}

/// Serves the parent process on stdin and stdout.
async fn serve_stdio(server: &Rc<AgentServer>) -> Result<(), Fault> {
    if io::stdin().is_terminal() {
        print_message(
            "reading requests as lines of JSON until Ctrl-D; `leasehold agent --help` has details",
        );
    }

    let streams = StandardStreams::new().map_err(stdio_fault)?;
    let client = streams.connection().map_err(stdio_fault)?;
    Session::serve(server.context(), client).await;
    Ok(())
}

/// Explains the error if stdin or stdout is a regular file, which the OS cannot poll.
fn stdio_fault(error: io::Error) -> Fault {
    if error.kind() == ErrorKind::PermissionDenied {
        return Fault::usage(
            "the agent reads and writes pipes, not files: write `cat FILE | leasehold agent | cat`",
        );
    }
    os_fault(error)
}
