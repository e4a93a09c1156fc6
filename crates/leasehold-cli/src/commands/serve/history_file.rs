//! The file that persists the dashboard's history across restarts.

use super::bars::ClaimBar;
use super::past::Past;
use super::records::{Kept, Records};
use super::samples::Samples;
use super::troubles::{Trouble, TroubleKind, Troubles};
use crate::output::fault::Fault;
use crate::output::file::write_file;
use crate::output::stderr::print_message;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{HashMap, VecDeque};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Only this user may read which process held which lock.
const PRIVATE: u32 = 0o600;

/// The file format. Version 0.1 skips unknown fields but rejects unknown incident kinds, so those
/// are in `other_troubles`.
#[derive(Serialize, Deserialize)]
struct StoredHistory<'r> {
    locks: Cow<'r, HashMap<String, VecDeque<ClaimBar>>>,
    troubles: Vec<Trouble>,
    #[serde(default)]
    other_troubles: Vec<Trouble>,
    #[serde(default)]
    samples: Samples,
    #[serde(default)]
    open_holds: Vec<(String, ClaimBar)>,
}

/// The file of `--history`.
#[derive(Debug)]
pub struct HistoryFile {
    path: PathBuf,
    has_failed: bool,
}

/// Far above the largest possible history.
const MAX_MIB: u64 = 256;

impl HistoryFile {
    /// Opens the file, which is created if it is missing, and loads its history.
    ///
    /// # Errors
    /// Bad usage, if the file is unreadable or has other content, which a save would overwrite.
    pub fn open(path: &Path) -> Result<(HistoryFile, Kept), Fault> {
        let wrong = |why: String| Fault::usage(format!("--history {}: {why}", path.display()));
        let file = HistoryFile { path: path.to_owned(), has_failed: false };
        let mut text = Vec::new();
        let read = match leasehold::open_text(path, MAX_MIB) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                write_file(path, b"", Some(PRIVATE))
            }
            opened => opened.and_then(|mut file| file.read_to_end(&mut text)).map(drop),
        };
        read.map_err(|error| wrong(error.to_string()))?;
        if text.is_empty() {
            return Ok((file, Kept::default()));
        }
        let mut read: StoredHistory = serde_json::from_slice(&text)
            .map_err(|error| wrong(format!("not a Leasehold history file ({error})")))?;
        read.troubles.append(&mut read.other_troubles);
        let outage = read.troubles.iter().find(|it| it.kind == TroubleKind::StoreDown && it.is_now);
        let outage = outage.map(|it| [it.from, it.to].map(Duration::from_millis));
        let StoredHistory { locks, troubles, samples, open_holds, .. } = read;
        let past = Past { locks: locks.into_owned(), ..Past::default() };
        let incidents = Troubles::kept(troubles);
        Ok((file, Kept { past, troubles: incidents, samples, open_holds, outage }))
    }

    /// Returns the content of the file for `records`.
    pub fn text(records: &Records) -> Vec<u8> {
        let troubles = records.troubles.sorted().into_iter().cloned();
        let (troubles, other_troubles) = troubles.partition(|one| one.kind.is_in_first_format());
        let (locks, samples) = (Cow::Borrowed(&records.past.locks), records.samples.clone());
        let open_holds = records.open_holds();
        let stored = StoredHistory { locks, troubles, other_troubles, samples, open_holds };
        serde_json::to_vec(&stored).expect("strings and numbers always serialize")
    }

    /// Replaces the file atomically. Of consecutive errors, only the first is logged.
    pub async fn write(&mut self, text: Vec<u8>) {
        let path = self.path.clone();
        let written =
            tokio::task::spawn_blocking(move || write_file(&path, &text, Some(PRIVATE))).await;
        let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
        if let Err(error) = &written
            && !self.has_failed
        {
            print_message(format_args!("--history {}: {error}", self.path.display()));
        }
        self.has_failed = written.is_err();
    }
}
