//! The process at the other end of a connection, as every system describes it.

/// The process at the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ClientProcess {
    /// Its id, if the operating system tells it.
    pub pid: Option<i32>,
    /// True if this process opened the connection. The parent of an agent on pipes may be a mere
    /// wrapper, which exits while the client lives.
    pub is_client: bool,
}

/// What a process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// It runs, or this host does not show it.
    Running,
    /// A signal or a debugger has stopped it. Never seen without `/proc`, as on macOS and Windows.
    #[allow(dead_code, reason = "not every system tells it")]
    Stopped,
    /// It has exited, though its parent may not have noticed yet.
    Exited,
}

/// A client's connection.
pub struct ClientConnection<R, W> {
    /// Its requests.
    pub input: R,
    /// Its answers.
    pub output: W,
    /// Its process.
    pub process: ClientProcess,
    /// The user of this process, if the client belongs to another one who is not root.
    pub other_than: Option<u32>,
}
