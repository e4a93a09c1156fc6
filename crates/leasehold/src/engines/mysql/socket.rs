//! Reaches a connection's socket, for what `mysql_async` does not offer.

use crate::net::dial;
use mysql_async::Conn;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, RawFd};
use tokio::net::TcpStream;

/// Applies [`dial::RETRANSMISSION_TIMEOUT`] to the connection's socket, if its peer is `peer`.
pub(super) fn limit_retransmissions(conn: &Conn, peer: SocketAddr) {
    if let Some(socket) = find_socket(conn, peer) {
        dial::limit_retransmissions(socket);
    }
}

/// Completes when the server sends something or closes the connection. The driver notices that only
/// at its next request. `None` if the socket is not found.
pub(super) fn readable(conn: &Conn, peer: SocketAddr) -> Option<impl Future<Output = ()> + use<>> {
    // The runtime accepts each descriptor only once, and the driver has registered its own.
    let copy = find_socket(conn, peer)?.try_clone_to_owned().ok()?;
    let socket = TcpStream::from_std(copy.into()).ok()?;

    Some(async move { drop(socket.peek(&mut [0]).await) })
}

/// The driver neither accepts a socket nor exposes its own. Only its `Debug` output shows the
/// descriptor, so a test checks that this still works.
fn find_socket(conn: &Conn, peer: SocketAddr) -> Option<BorrowedFd<'_>> {
    let descriptor = parse_descriptor(&format!("{conn:?}"), peer)?;
    // SAFETY: `conn` owns this descriptor, and cannot close it while it is borrowed.
    Some(unsafe { BorrowedFd::borrow_raw(descriptor) })
}

/// Finds the number in `TcpStream { addr: …, peer: …, fd: 9 }`.
fn parse_descriptor(debug: &str, peer: SocketAddr) -> Option<RawFd> {
    let (_, stream) = debug.split_once("TcpStream { addr: ")?;
    let (fields, _) = stream.split_once(" }")?;
    let (_, number) = fields.split_once(&format!(", peer: {peer}, fd: "))?;
    number.parse().ok().filter(|descriptor| *descriptor >= 0)
}
