//! Ends a connection with `COM_QUIT`, without which the server logs it as aborted.

use futures_util::FutureExt;
use mysql_async::Conn;
use std::ops::{Deref, DerefMut};
use tokio::task::unconstrained;

/// The driver would send `COM_QUIT` from a new task, which never runs if the client is closing.
pub(super) struct QuitOnDrop(Option<Conn>);

impl QuitOnDrop {
    pub(super) fn new(conn: Conn) -> QuitOnDrop {
        QuitOnDrop(Some(conn))
    }
}

impl Deref for QuitOnDrop {
    type Target = Conn;

    fn deref(&self) -> &Conn {
        self.0.as_ref().expect("only `drop` takes it")
    }
}

impl DerefMut for QuitOnDrop {
    fn deref_mut(&mut self) -> &mut Conn {
        self.0.as_mut().expect("only `drop` takes it")
    }
}

impl Drop for QuitOnDrop {
    fn drop(&mut self) {
        // The command has no response, so one poll sends it. If the connection would have to wait
        // for the server first, it is closed without the command.
        if let Some(conn) = self.0.take() {
            unconstrained(conn.disconnect()).now_or_never();
        }
    }
}
