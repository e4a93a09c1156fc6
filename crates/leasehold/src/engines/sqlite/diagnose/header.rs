//! Reads the header of a database file, without disturbing the connections of this process.
//!
//! Closing any descriptor of a file drops all POSIX locks that the process has on it, including
//! SQLite's. Another process would then consider itself the last user, and delete the WAL.
//! See <https://sqlite.org/howtocorrupt.html#posix_close_bug>.

use crate::engines::sqlite::file::with_suffix;
use crate::runtime::system::files;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

const HEADER_BYTES: u64 = 100;

/// One descriptor for each database that was in use when it was read, by device and inode number.
/// They stay open until the process exits.
static OPEN_FILES: Mutex<BTreeMap<(u64, u64), File>> = Mutex::new(BTreeMap::new());

/// Returns the header, or the whole file if it is shorter.
pub(super) fn read(path: &Path) -> io::Result<Vec<u8>> {
    // Without a WAL, no client has the database open. On Windows, locks belong to their handle.
    let may_have_posix_locks = cfg!(unix) && with_suffix(path, "-wal").exists();
    if !may_have_posix_locks {
        return read_from(&File::open(path)?);
    }

    let id = files::file_info(path)?.id;
    let mut open_files = OPEN_FILES.lock().unwrap_or_else(PoisonError::into_inner);
    let file = match open_files.entry(id) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(File::open(path)?),
    };
    read_from(file)
}

fn read_from(mut file: &File) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    file.rewind()?;
    file.take(HEADER_BYTES).read_to_end(&mut header)?;
    Ok(header)
}
