//! Accepts the clients of an agent, and knows when the last one has left.

use super::clients::StoreClients;
use super::host::ClientProcess;
use super::lines::Outbox;
use super::session::{Session, SessionContext};
use crate::args::options::StoreOptions;
use leasehold::Error;
use std::cell::Cell;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

/// How long an agent that a client started waits for its first connection.
const FIRST_CONNECTION: Duration = Duration::from_secs(10);

/// The pause after a connection that the operating system refused.
const RETRY: Duration = Duration::from_millis(50);

/// The state that all connections share.
pub struct AgentServer {
    /// The library's clients.
    pub clients: Rc<StoreClients>,
    sessions: Cell<usize>,
    session_ended: Notify,
    /// True once the agent is to end: connections without a lock are closed.
    closes: watch::Sender<bool>,
}

impl AgentServer {
    /// A server whose clients use this store, unless they name another.
    pub fn new(store: StoreOptions) -> AgentServer {
        AgentServer {
            clients: Rc::new(StoreClients::new(store)),
            sessions: Cell::new(0),
            session_ended: Notify::new(),
            closes: watch::Sender::new(false),
        }
    }

    /// Accepts connections until `end`. With `own_user`, refuses those of other users.
    pub async fn accept(
        self: &Rc<AgentServer>,
        listener: &UnixListener,
        own_user: bool,
        end: impl Future<Output = ()>,
    ) {
        let mut end = pin!(end);
        loop {
            tokio::select! {
                () = &mut end => return,
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => self.serve(stream, own_user),
                    // Too many open files. Another client's end makes room.
                    Err(_) => sleep(RETRY).await,
                },
            }
        }
    }

    fn serve(self: &Rc<AgentServer>, stream: UnixStream, own_user: bool) {
        let Ok(peer) = stream.peer_cred() else { return };
        let user = rustix::process::geteuid().as_raw();
        let server = Rc::clone(self);
        server.sessions.set(server.sessions.get() + 1);
        spawn_local(async move {
            if own_user && peer.uid() != user && peer.uid() != 0 {
                let error = Error::permission(format!("this agent serves user {user} only"));
                let (outbox, write) = Outbox::new(stream);
                outbox.fail(1, error);
                drop(outbox);
                write.await;
            } else {
                Session::serve(
                    server.context(),
                    stream.into_split(),
                    ClientProcess { pid: peer.pid(), is_client: true },
                )
                .await;
            }
            server.sessions.set(server.sessions.get() - 1);
            server.session_ended.notify_one();
        });
    }

    /// Closes each connection as soon as it has no lock.
    pub fn close_idle(&self) {
        self.closes.send_replace(true);
    }

    /// Returns the context of a new session.
    pub fn context(&self) -> SessionContext<'_> {
        SessionContext { clients: &self.clients, closes: self.closes.subscribe() }
    }

    /// Returns once no connection is left.
    pub async fn left_alone(&self) {
        while self.sessions.get() > 0 {
            self.session_ended.notified().await;
        }
    }

    /// Returns once the last connection has ended, or if none comes.
    pub async fn abandoned(&self) {
        let first_ended = timeout(FIRST_CONNECTION, self.session_ended.notified()).await.is_ok();
        if first_ended || self.sessions.get() > 0 {
            self.left_alone().await;
        }
    }
}

/// The socket for all programs of a host.
pub struct HostSocket {
    /// The socket itself.
    pub listener: UnixListener,
    /// Its path and inode, if this agent made it.
    file: Option<(PathBuf, u64)>,
}

impl HostSocket {
    /// A socket that another process made, and keeps.
    pub fn inherited(listener: UnixListener) -> HostSocket {
        HostSocket { listener, file: None }
    }

    /// Listens at `path`. Replaces the socket of an earlier agent there.
    ///
    /// # Errors
    /// Errors of the operating system, and if another kind of file is there.
    pub fn bind(path: &Path, mode: u32) -> io::Result<HostSocket> {
        if fs::symlink_metadata(path).is_ok_and(|file| !file.file_type().is_socket()) {
            return Err(io::Error::other("there is a file that is no socket"));
        }
        // The path gets the socket in one step, and only once its permissions are set.
        let mut unfinished = path.as_os_str().to_owned();
        unfinished.push(format!(".{}", std::process::id()));
        let listener = UnixListener::bind(&unfinished)?;
        let placed = fs::set_permissions(&unfinished, Permissions::from_mode(mode))
            .and_then(|()| fs::metadata(&unfinished))
            .and_then(|file| fs::rename(&unfinished, path).map(|()| file.ino()));
        match placed {
            Ok(inode) => Ok(HostSocket { listener, file: Some((path.into(), inode)) }),
            Err(error) => {
                let _ = fs::remove_file(&unfinished);
                Err(error)
            }
        }
    }
}

impl Drop for HostSocket {
    /// Removes the file, unless another agent has replaced it.
    fn drop(&mut self) {
        let Some((path, inode)) = &self.file else { return };
        if fs::metadata(path).is_ok_and(|file| file.ino() == *inode) {
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::runtime::Builder;

    #[test]
    fn an_agent_replaces_the_socket_of_an_earlier_one_and_no_other_file() {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let _inside = runtime.enter();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("agent.sock");

        let first = HostSocket::bind(&path, 0o660).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o660);
        let second = HostSocket::bind(&path, 0o600).unwrap();
        drop(first);
        assert!(path.exists(), "the first agent removed the socket of the second");
        drop(second);
        assert!(!path.exists());

        fs::write(&path, "text").unwrap();
        assert!(HostSocket::bind(&path, 0o600).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "text");
    }
}
