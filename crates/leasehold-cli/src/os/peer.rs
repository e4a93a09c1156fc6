//! Portable types that describe the process at the other end of a connection.

/// The process at the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ClientProcess {
    /// Its id, if the operating system reports it.
    pub pid: Option<i32>,
    /// True if this process opened the connection. The parent of an agent on pipes may be a mere
    /// wrapper, which exits while the client lives.
    pub is_client: bool,
}

/// The state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// It is running, or is not visible on this host.
    Running,
    /// A signal or a debugger has stopped it. Never seen without `/proc`, as on macOS and Windows.
    #[allow(dead_code, reason = "not every system reports it")]
    Stopped,
    /// It has exited, though its parent may not have noticed yet.
    Exited,
}

/// A client's connection.
pub struct ClientConnection<R, W> {
    /// Its requests.
    pub input: R,
    /// Its responses.
    pub output: W,
    /// Its process.
    pub process: ClientProcess,
    /// The agent's own uid, if the client runs as a different user other than root.
    pub foreign_to_uid: Option<u32>,
}
