//! `leasehold agent`: holds locks for programs in any language (`docs/internals/protocol.md`).

mod answers;
mod capacities;
mod claims;
mod clients;
mod credentials;
mod hold;
mod instance;
mod lines;
mod link;
mod requests;
mod server;
mod session;
mod stored;
mod ticket;

use crate::args::Agent;
use crate::os::listener::{self, AgentListener};
use crate::os::service::{self, StandardStreams};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, refused};
use crate::output::stderr::print_message;
use crate::store::Store;
use crate::store::client::on_runtime;
use server::AgentServer;
use session::Session;
use std::cell::Cell;
use std::io::{self, ErrorKind, IsTerminal};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;

/// How long the agent looks for a mistake in the URL before it serves clients.
const FIRST_LOOK: Duration = Duration::from_secs(1);

/// Holds locks until the last client has left.
pub fn agent(args: Agent) -> Result<Code, Fault> {
    if args.detach && args.socket.is_none() && !listener::IS_INHERITED {
        return Err(Fault::usage(r"on Windows, --detach needs --socket \\.\pipe\NAME"));
    }
    if args.detach && listener::detach().map_err(refused)? {
        return Ok(exit::OK);
    }
    if args.socket.is_none() && !io::stdin().is_terminal() && !io::stdout().is_terminal() {
        // Signals to the client's process group, SIGKILL and SIGSTOP too, then reach the client alone,
        // and the agent is left to release its locks.
        service::leave_group();
    }
    // Each client needs a file, and its connections to the store need some more.
    service::raise_file_limit();
    on_runtime(serve(args))
}

async fn serve(args: Agent) -> Result<Code, Fault> {
    // No signal ends the process: one to a whole group of processes also reaches the agent, while its
    // clients still need their locks.
    let end = service::any_end_signal().map_err(refused)?;
    if args.store.url.is_some() || args.store.url_file.is_some() {
        check(&Store::choose_any(&args.store.options())?).await?;
    }
    let server = Rc::new(AgentServer::new(args.store.options()));
    let code = Cell::new(exit::OK);
    let end = async { code.set(Code::of_service(end.await)) };
    let bind = |path: &Path| {
        let wrong = |error| Fault::usage(format!("--socket {}: {error}", path.display()));
        AgentListener::bind(path, args.mode).map_err(wrong)
    };
    // A service manager may have made the socket. Then new clients wait in it while the agent is
    // replaced.
    let listener = match AgentListener::inherited().map_err(refused)? {
        None => args.socket.as_deref().map(bind).transpose()?,
        inherited => inherited,
    };
    match listener {
        Some(listener) if args.socket.is_some() && !args.detach => {
            serve_host(&server, listener, args.store.quiet, end).await;
        }
        Some(mut listener) => {
            server.accept(&mut listener, true, server.abandoned()).await;
            listener.remove_private();
        }
        None => serve_pipes(&server).await?,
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
    mut listener: AgentListener,
    quiet: bool,
    end: impl Future<Output = ()>,
) {
    let say = |text: &str| {
        if !quiet {
            print_message(text);
        }
    };
    say("serving the programs of this host");
    server.accept(&mut listener, false, end).await;
    drop(listener);
    say("serving no new clients, and ending with the last lock");
    server.close_idle();
    server.left_alone().await;
}

/// Serves the process that started this one, on standard input and output.
async fn serve_pipes(server: &Rc<AgentServer>) -> Result<(), Fault> {
    if io::stdin().is_terminal() {
        print_message(
            "reading requests as lines of JSON until Ctrl-D; `leasehold agent --help` tells more",
        );
    }
    let streams = StandardStreams::new().map_err(no_pipe)?;
    let client = streams.connection().map_err(no_pipe)?;
    Session::serve(server.context(), client).await;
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
