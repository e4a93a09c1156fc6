//! Wake-ups between clients, by datagram sockets in a directory beside the database.

use super::file::io_error;
use super::record::Push;
use crate::engine::{Event, EventSender};
use crate::error::Error;
use crate::world::World;
use futures_util::future::{Either, select};
use leasehold_core::{ClaimId, Grant, LeaseSpan, ReqNo, Token};
use rustix::fs::{AtFlags, Mode, OFlags, open, unlinkat};
use std::fs::{self, Permissions};
use std::io::ErrorKind as IoKind;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Longer than any message there is.
const LONGEST: usize = 256;

/// The directory of all clients' sockets.
// A socket's address has at most 107 bytes. On Linux the directory is reached by its descriptor, so
// that the address is short however long the path is. Elsewhere a path that is too long is an
// error.
#[derive(Clone, Debug)]
pub(super) struct Post {
    path: PathBuf,
    directory: Arc<OwnedFd>,
    out: Arc<UnixDatagram>,
}

/// A client's own socket. Dropping it removes it.
#[derive(Debug)]
pub(super) struct Mailbox {
    post: Post,
    client: u64,
    _stop: oneshot::Sender<()>,
}

impl Post {
    /// Opens the directory, and removes the sockets that killed processes left in it.
    pub(super) fn open(directory: &Path) -> Result<Post, Error> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let descriptor = open(directory, flags, Mode::empty())
            .map_err(|error| io_error(error.into(), directory))?;
        let out = UnixDatagram::unbound().and_then(|out| out.set_nonblocking(true).map(|()| out));
        let out = out.map_err(|error| io_error(error, directory))?;
        let post =
            Post { path: directory.into(), directory: Arc::new(descriptor), out: Arc::new(out) };
        post.sweep();
        Ok(post)
    }

    /// Sends a message to a client of another process. A lost message costs its waiter one heartbeat.
    pub(super) fn send(&self, push: Push) {
        let client = push.claim().client();
        match self.out.send_to(encode(push).as_bytes(), self.address(client)) {
            // No process has the socket open: its own was killed.
            Err(error) if error.kind() == IoKind::ConnectionRefused => self.remove(client),
            _ => {}
        }
    }

    /// Opens a client's socket. Its messages go to `events`.
    pub(super) fn mailbox(
        &self,
        client: u64,
        world: &World,
        events: EventSender,
    ) -> Result<Mailbox, Error> {
        let address = self.address(client);
        self.remove(client);
        let socket = UnixDatagram::bind(&address)
            .and_then(|socket| socket.set_nonblocking(true).map(|()| socket));
        let socket = socket.map_err(|error| io_error(error, &address))?;
        // The mode of the directory decides which users can send. So a client that runs as root
        // gets messages from the owner of the database. If this call fails, waiters poll once per
        // heartbeat.
        fs::set_permissions(&address, Permissions::from_mode(0o666)).ok();
        let (stop, stopped) = oneshot::channel();
        world.spawn(receive(socket, stopped, events));
        Ok(Mailbox { post: self.clone(), client, _stop: stop })
    }

    fn sweep(&self) {
        let Ok(entries) = fs::read_dir(&self.path) else { return };
        let names =
            entries.filter_map(Result::ok).filter_map(|entry| entry.file_name().into_string().ok());
        for client in names.filter_map(|name| client_of(&name)) {
            let probe =
                UnixDatagram::unbound().and_then(|probe| probe.connect(self.address(client)));
            if probe.is_err_and(|error| error.kind() == IoKind::ConnectionRefused) {
                self.remove(client);
            }
        }
    }

    fn address(&self, client: u64) -> PathBuf {
        let by_descriptor =
            || PathBuf::from(format!("/proc/self/fd/{}", self.directory.as_raw_fd()));
        let directory = if cfg!(target_os = "linux") { by_descriptor() } else { self.path.clone() };
        directory.join(file_name(client))
    }

    fn remove(&self, client: u64) {
        // It is no error if the socket has gone already.
        unlinkat(&*self.directory, file_name(client), AtFlags::empty()).ok();
    }
}

impl Mailbox {
    /// True while other clients can find this socket by its name.
    pub(super) fn is_found(&self) -> bool {
        fs::symlink_metadata(self.post.path.join(file_name(self.client))).is_ok()
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.post.remove(self.client);
    }
}

/// Passes messages on until the mailbox or its reader is dropped.
async fn receive(socket: UnixDatagram, stopped: oneshot::Receiver<()>, events: EventSender) {
    let Ok(socket) = tokio::net::UnixDatagram::from_std(socket) else { return };
    let mut stopped = stopped;
    let mut buffer = [0; LONGEST];
    loop {
        let received = match select(pin!(socket.recv(&mut buffer)), &mut stopped).await {
            Either::Left((received, _)) => received,
            Either::Right(_) => return,
        };
        let event = received.ok().and_then(|bytes| decode(&buffer[..bytes]));
        if let Some(event) = event {
            events.send(event);
        }
    }
}

impl From<Push> for Event {
    fn from(push: Push) -> Event {
        match push {
            Push::Granted(grant) => Event::Granted(grant),
            Push::Revoked(claim) => Event::Revoked(claim),
            Push::AskAgain(claim) => Event::AskAgain(claim),
        }
    }
}

/// `1 granted CLAIM ASK TOKEN`, `1 revoked CLAIM` or `1 again CLAIM`.
fn encode(push: Push) -> String {
    match push {
        Push::Granted(Grant { claim, token, bound: LeaseSpan::FromClaim(ReqNo(ask)), .. }) => {
            format!("1 granted {claim} {ask} {token}")
        }
        Push::Granted(Grant { claim, token, .. }) => format!("1 granted {claim} - {token}"),
        Push::Revoked(claim) => format!("1 revoked {claim}"),
        Push::AskAgain(claim) => format!("1 again {claim}"),
    }
}

/// Returns `None` for any other message.
fn decode(message: &[u8]) -> Option<Event> {
    let words: Vec<&str> = std::str::from_utf8(message).ok()?.split(' ').collect();
    match words[..] {
        ["1", "granted", claim, ask, token] => Some(Event::Granted(Grant {
            claim: claim.parse().ok()?,
            token: Token::new(0, token.parse().ok()?)?,
            spare: 0,
            bound: LeaseSpan::FromClaim(ReqNo(ask.parse().ok()?)),
        })),
        ["1", "revoked", claim] => Some(Event::Revoked(claim.parse::<ClaimId>().ok()?)),
        ["1", "again", claim] => Some(Event::AskAgain(claim.parse::<ClaimId>().ok()?)),
        _ => None,
    }
}

fn file_name(client: u64) -> String {
    format!("{client:016x}.sock")
}

fn client_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".sock").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_read_back_as_it_was_sent() {
        let claim = ClaimId::new(1, 2);
        let grant = Grant {
            claim,
            token: Token::new(0, 77).unwrap(),
            spare: 0,
            bound: LeaseSpan::FromClaim(ReqNo(9)),
        };
        let read = decode(encode(Push::Granted(grant)).as_bytes());
        assert!(matches!(read, Some(Event::Granted(same)) if same == grant));
        let read = decode(encode(Push::Revoked(claim)).as_bytes());
        assert!(matches!(read, Some(Event::Revoked(same)) if same == claim));
        let read = decode(encode(Push::AskAgain(claim)).as_bytes());
        assert!(matches!(read, Some(Event::AskAgain(same)) if same == claim));
    }

    #[test]
    fn any_other_message_is_nothing() {
        let claim = ClaimId::new(1, 2);
        for text in [
            "",
            "1",
            "2 revoked x",
            "1 revoked x",
            &format!("1 granted {claim} 1 0"),
            &format!("1 granted {claim} 1"),
        ] {
            assert!(decode(text.as_bytes()).is_none(), "{text}");
        }
        assert!(decode(b"\xff\xfe").is_none());
    }

    #[test]
    fn a_socket_is_named_after_its_client() {
        assert_eq!(file_name(0xab), "00000000000000ab.sock");
        assert_eq!(client_of("00000000000000ab.sock"), Some(0xab));
        assert_eq!(client_of("open.lock"), None);
    }
}
