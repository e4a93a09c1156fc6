//! Portable information about a file and its file system.

/// The kind of a file system, as far as it matters to a lock database.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    dead_code,
    reason = "not every system has every kind, and only checks show the text"
)]
pub(crate) enum FileSystem {
    /// All processes of the host share its locks and memory maps. Contains a description.
    Local(String),
    /// Local, and lost on reboot.
    InMemory,
    /// The upper layer of a container.
    Overlay,
    /// Its file locks are unreliable. Contains its name.
    Unsafe(String),
}

/// The identity and size of a file, independent of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileInfo {
    /// The device and inode number.
    pub(crate) id: (u64, u64),
    pub(crate) bytes: u64,
    pub(crate) hard_links: u64,
}

/// The space that is available to this user on a file system.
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
