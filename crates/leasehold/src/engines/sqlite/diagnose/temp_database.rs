//! A temporary lock database for the test lock, if the real one does not exist yet.
//!
//! `doctor` must not create the real one: it would belong to the user who runs the checks, and its
//! path may be mistyped.

use super::files::nearest_existing_dir;
use crate::engines::sqlite::config::Config;
use crate::engines::sqlite::file::io_error;
use crate::error::Error;
use crate::runtime::Runtime;
use crate::runtime::system::files::create_directory;
use crate::url::{Scheme, Url};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use std::fs;
use std::path::PathBuf;

const ESCAPED_IN_PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.');

/// A lock database in a directory of its own, on the real one's file system. Dropping it deletes the
/// directory.
pub(crate) struct TempDatabase {
    directory: PathBuf,
    url: Url,
}

impl TempDatabase {
    /// Returns `None` unless `url` names a lock database that does not exist.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub(crate) fn if_absent(url: &Url) -> Result<Option<TempDatabase>, Error> {
        if url.scheme != Scheme::Sqlite {
            return Ok(None);
        }
        let config = Config::parse(url)?;
        if config.path.exists() {
            return Ok(None);
        }

        let name = format!("leasehold-doctor-{:016x}", Runtime::unique_id());
        let directory = nearest_existing_dir(&config.path).join(name);
        create_directory(&directory).map_err(|error| io_error(error, &directory))?;

        let file = directory.join("locks.db");
        let path = percent_encode(file.as_os_str().as_encoded_bytes(), ESCAPED_IN_PATH);
        Ok(Some(TempDatabase {
            url: url.clone().with_path(path.to_string()),
            directory,
        }))
    }

    pub(crate) fn url(&self) -> &Url {
        &self.url
    }
}

impl Drop for TempDatabase {
    fn drop(&mut self) {
        // A destructor cannot report an error.
        let _ = fs::remove_dir_all(&self.directory);
    }
}
