//! The file that persists the dashboard's history across restarts.
//!
//! It is one JSON document, which each save replaces. The file calls incidents *troubles*.

use super::bars::ClaimBar;
use super::history::History;
use super::incidents::{Incident, IncidentKind, Incidents};
use super::records::{Records, SavedState};
use super::samples::Samples;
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
const FILE_MODE: u32 = 0o600;

/// The file format.
#[derive(Serialize, Deserialize)]
struct StoredHistory<'r> {
    locks: Cow<'r, HashMap<String, VecDeque<ClaimBar>>>,
    troubles: Vec<Incident>,
    /// A file may have some of its incidents here instead.
    #[serde(default, skip_serializing)]
    other_troubles: Vec<Incident>,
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
const MAX_FILE_MIB: u64 = 256;

impl HistoryFile {
    /// Opens the file, which is created if it is missing, and loads its history.
    ///
    /// # Errors
    /// Bad usage, if the file is unreadable or has other content, which a save would overwrite.
    pub fn open(path: &Path) -> Result<(HistoryFile, SavedState), Fault> {
        let invalid = |msg: String| Fault::usage(format!("--history {}: {msg}", path.display()));
        let file = HistoryFile {
            path: path.to_owned(),
            has_failed: false,
        };

        let mut json = Vec::new();
        let result = match leasehold::internal::open_text(path, MAX_FILE_MIB) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                write_file(path, b"", Some(FILE_MODE))
            }
            opened => opened
                .and_then(|mut file| file.read_to_end(&mut json))
                .map(drop),
        };
        result.map_err(|error| invalid(error.to_string()))?;
        if json.is_empty() {
            return Ok((file, SavedState::default()));
        }

        let mut data: StoredHistory = serde_json::from_slice(&json)
            .map_err(|error| invalid(format!("not a Leasehold history file ({error})")))?;
        data.troubles.append(&mut data.other_troubles);
        for bar in data.locks.to_mut().values_mut().flatten() {
            bar.apply_stored_outcome();
        }

        let outage = data
            .troubles
            .iter()
            .find(|incident| incident.kind == IncidentKind::StoreDown && incident.is_now);
        let outage = outage.map(|incident| [incident.from, incident.to].map(Duration::from_millis));

        let StoredHistory {
            locks,
            troubles,
            samples,
            open_holds,
            ..
        } = data;
        let history = History {
            locks: locks.into_owned(),
            ..History::default()
        };
        let incidents = Incidents::from_saved(troubles);

        Ok((
            file,
            SavedState {
                history,
                incidents,
                samples,
                open_holds,
                outage,
            },
        ))
    }

    /// Returns the content of the file for `records`.
    pub fn serialize(records: &Records) -> Vec<u8> {
        let troubles = records.incidents.sorted().into_iter().cloned().collect();
        let locks = Cow::Borrowed(&records.history.locks);
        let samples = records.samples.clone();
        let open_holds = records.open_holds();

        let stored = StoredHistory {
            locks,
            troubles,
            other_troubles: Vec::new(),
            samples,
            open_holds,
        };
        serde_json::to_vec(&stored).expect("strings and numbers always serialize")
    }

    /// Replaces the file atomically. Of consecutive errors, only the first is logged.
    pub async fn write(&mut self, json: Vec<u8>) {
        let path = self.path.clone();
        let written =
            tokio::task::spawn_blocking(move || write_file(&path, &json, Some(FILE_MODE))).await;
        let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));

        if let Err(error) = &written
            && !self.has_failed
        {
            print_message(format_args!("--history {}: {error}", self.path.display()));
        }
        self.has_failed = written.is_err();
    }
}
