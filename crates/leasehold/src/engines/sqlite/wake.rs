//! Wake-ups between clients, by datagram sockets in a directory beside the database.
//!
//! SQLite has no notifications. So each client binds a socket named after its ID, and a client that
//! has granted or revoked another's claim sends a datagram there after the commit.

use super::file::io_error;
use super::record::Push;
use crate::engine::{Event, EventSender};
use crate::error::Error;
use crate::runtime::Runtime;
use crate::runtime::system::datagrams::{DatagramReceiver, SocketDir, SocketName};
use futures_util::future::select;
use leasehold_core::{ClaimId, Grant, LeaseSpan, ReqNo, Token};
use std::fs;
use std::path::{Path, PathBuf};
use std::pin::pin;
use tokio::sync::oneshot;

/// The directory of all clients' sockets.
#[derive(Debug)]
pub(super) struct WakeDir {
    path: PathBuf,
    sockets: SocketDir,
}

/// A client's own socket, which is removed on drop.
#[derive(Debug)]
pub(super) struct WakeSocket {
    path: PathBuf,
    _name: SocketName,
    /// Dropping this stops the task that receives the messages.
    _stop: oneshot::Sender<()>,
}

impl WakeDir {
    /// Opens the directory, and removes the sockets that killed processes left in it.
    pub(super) fn open(directory: &Path) -> Result<WakeDir, Error> {
        let sockets = SocketDir::open(directory).map_err(|error| io_error(error, directory))?;

        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        for client in names.filter_map(|name| parse_file_name(&name)) {
            sockets.remove_if_dead(&file_name(client));
        }

        Ok(WakeDir {
            path: directory.into(),
            sockets,
        })
    }

    /// Sends a message to another client. If it is lost, the waiter finds its grant with its next
    /// heartbeat.
    pub(super) fn send(&self, push: Push) {
        self.sockets
            .send(&file_name(push.claim().client()), encode(push).as_bytes());
    }

    /// Opens a client's socket, if its path allows one. Its messages go to `events`.
    pub(super) fn listen(
        &self,
        client: u64,
        runtime: &Runtime,
        events: EventSender,
    ) -> Result<Option<WakeSocket>, Error> {
        let Some((name, datagrams)) = self.bind(&file_name(client))? else {
            return Ok(None);
        };

        let (stop, stopped) = oneshot::channel();
        let forward = move |message: &[u8]| {
            if let Some(event) = decode(message) {
                events.send(event);
            }
        };
        runtime.spawn(async move {
            select(pin!(datagrams.receive(forward)), stopped).await;
        });

        let path = self.path.join(file_name(client));
        Ok(Some(WakeSocket {
            path,
            _name: name,
            _stop: stop,
        }))
    }

    /// Returns `None` if the path is too long for a socket address, as is common on macOS. The
    /// client then learns of a grant at its next heartbeat.
    fn bind(&self, name: &str) -> Result<Option<(SocketName, DatagramReceiver)>, Error> {
        match self.sockets.bind(name) {
            Ok(socket) => Ok(Some(socket)),
            Err(error) if error.kind() == std::io::ErrorKind::InvalidInput => Ok(None),
            Err(error) => Err(io_error(error, &self.path.join(name))),
        }
    }
}

impl WakeSocket {
    /// True while other clients can find this socket by its name.
    pub(super) fn exists(&self) -> bool {
        fs::symlink_metadata(&self.path).is_ok()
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

/// `1 granted CLAIM REQUEST_NO TOKEN`, `1 revoked CLAIM` or `1 again CLAIM`. The `1` is the version
/// of the format.
fn encode(push: Push) -> String {
    match push {
        Push::Granted(Grant {
            claim,
            token,
            bound: LeaseSpan::FromClaim(ReqNo(request_no)),
            ..
        }) => {
            format!("1 granted {claim} {request_no} {token}")
        }
        // The receiver computes its deadline from the request number, so `decode` ignores a grant
        // without one.
        Push::Granted(Grant { claim, token, .. }) => format!("1 granted {claim} - {token}"),
        Push::Revoked(claim) => format!("1 revoked {claim}"),
        Push::AskAgain(claim) => format!("1 again {claim}"),
    }
}

fn decode(message: &[u8]) -> Option<Event> {
    let fields: Vec<&str> = std::str::from_utf8(message).ok()?.split(' ').collect();
    match fields[..] {
        ["1", "granted", claim, request_no, token] => Some(Event::Granted(Grant {
            claim: claim.parse().ok()?,
            token: Token::new(0, token.parse().ok()?)?,
            spare: 0,
            bound: LeaseSpan::FromClaim(ReqNo(request_no.parse().ok()?)),
        })),
        ["1", "revoked", claim] => Some(Event::Revoked(claim.parse::<ClaimId>().ok()?)),
        ["1", "again", claim] => Some(Event::AskAgain(claim.parse::<ClaimId>().ok()?)),
        _ => None,
    }
}

fn file_name(client: u64) -> String {
    format!("{client:016x}.sock")
}

fn parse_file_name(name: &str) -> Option<u64> {
    let digits = name
        .strip_suffix(".sock")
        .filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    #[cfg(unix)]
    fn path_too_long_for_socket_is_no_error() {
        let folder = tempfile::tempdir().unwrap();
        let dir = WakeDir::open(folder.path()).unwrap();

        assert!(dir.bind(&"a".repeat(120)).unwrap().is_none());
        assert!(dir.bind("a").unwrap().is_some());
        assert!(dir.bind("missing/a").is_err());
    }

    #[test]
    fn message_round_trips() {
        let claim = ClaimId::new(1, 2);
        let grant = Grant {
            claim,
            token: Token::new(0, 77).unwrap(),
            spare: 0,
            bound: LeaseSpan::FromClaim(ReqNo(9)),
        };
        let event = decode(encode(Push::Granted(grant)).as_bytes());
        assert_matches!(event, Some(Event::Granted(decoded)) if decoded == grant);
        let event = decode(encode(Push::Revoked(claim)).as_bytes());
        assert_matches!(event, Some(Event::Revoked(decoded)) if decoded == claim);
        let event = decode(encode(Push::AskAgain(claim)).as_bytes());
        assert_matches!(event, Some(Event::AskAgain(decoded)) if decoded == claim);
    }

    #[test]
    fn invalid_message_is_ignored() {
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
    fn socket_is_named_after_its_client() {
        assert_eq!(file_name(0xab), "00000000000000ab.sock");
        assert_eq!(parse_file_name("00000000000000ab.sock"), Some(0xab));
        assert_eq!(parse_file_name("open.lock"), None);
    }
}
