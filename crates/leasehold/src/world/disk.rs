//! What every operating system tells about a file and its file system.

/// The kind of a file system, as far as it matters to a lock database.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "not every system has every kind, and only checks show the text")]
pub(crate) enum FileSystem {
    /// All processes of the host share its locks and memory maps. The text describes it.
    Local(String),
    /// It is local, and lost at boot.
    InMemory,
    /// It is the upper layer of a container.
    Overlay,
    /// Its locks may not hold. The text names it.
    Unsafe(String),
}

/// A file, whatever its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileFacts {
    /// Its device, and its number there.
    pub(crate) id: (u64, u64),
    pub(crate) bytes: u64,
    /// The number of its hard links.
    pub(crate) names: u64,
}

/// The room that this user has left on a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreeSpace {
    pub(crate) bytes: u64,
    /// `None` if the number of files has no limit.
    pub(crate) files: Option<u64>,
    /// False for a file system without a size, such as `/proc`.
    pub(crate) has_size: bool,
}

/// The owner and the permission bits of a file, on systems that have them.
#[cfg(feature = "diagnose")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ownership {
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) mode: u32,
}
