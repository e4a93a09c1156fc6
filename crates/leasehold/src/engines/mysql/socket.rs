//! Sets the socket options that `mysql_async` does not offer.

use crate::net::dial;
use mysql_async::Conn;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, RawFd};

/// Applies [`dial::RETRANSMISSION_TIMEOUT`] to the connection's socket, if its peer is `peer`.
///
/// The driver neither accepts a socket nor exposes its own. Only its `Debug` output shows the
/// descriptor, so a test checks that this still works.
pub(super) fn limit_retransmissions(conn: &Conn, peer: SocketAddr) {
    let Some(descriptor) = parse_descriptor(&format!("{conn:?}"), peer) else {
        return;
    };
    // SAFETY: `conn` owns this descriptor, and cannot close it while it is borrowed.
    dial::limit_retransmissions(unsafe { BorrowedFd::borrow_raw(descriptor) });
}

/// Finds the number in `TcpStream { addr: …, peer: …, fd: 9 }`.
fn parse_descriptor(debug: &str, peer: SocketAddr) -> Option<RawFd> {
    let (_, stream) = debug.split_once("TcpStream { addr: ")?;
    let (fields, _) = stream.split_once(" }")?;
    let (_, number) = fields.split_once(&format!(", peer: {peer}, fd: "))?;
    number.parse().ok().filter(|descriptor| *descriptor >= 0)
}
