//! Saves each benchmark's results under `target/bench`, so that one can be measured again alone.

use crate::{Error, Options, system};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fs;
use std::path::PathBuf;

/// The folder with the latest results.
pub struct Archive {
    folder: PathBuf,
    /// The repository's root, or the folder that gets the drafts of its documents.
    pub root: PathBuf,
    pub is_draft: bool,
}

impl Archive {
    /// A quick run or a debug build has a folder of its own, and never reaches the manual.
    pub fn open(options: &Options) -> Result<Archive, Error> {
        let is_draft = options.quick || cfg!(debug_assertions);
        let folder = system::in_target(if is_draft { "bench/draft" } else { "bench" });
        fs::create_dir_all(&folder)?;

        let root = if is_draft { folder.clone() } else { ".".into() };
        Ok(Archive {
            folder,
            root,
            is_draft,
        })
    }

    /// Prints `text`, and saves it.
    pub fn report(&self, name: &str, text: &str) -> Result<(), Error> {
        print!("{text}");
        Ok(fs::write(self.path(name, "txt"), text)?)
    }

    pub fn save(&self, name: &str, results: &impl Serialize) -> Result<(), Error> {
        let json = serde_json::to_string_pretty(results)?;
        Ok(fs::write(self.path(name, "json"), json)?)
    }

    /// Returns `None` if the results are missing, or have another format.
    pub fn load<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.path(name, "json")).ok()?).ok()
    }

    pub fn remove(&self, name: &str) -> Result<(), Error> {
        for path in [self.path(name, "json"), self.path(name, "txt")] {
            if path.exists() {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn path(&self, name: &str, extension: &str) -> PathBuf {
        self.folder
            .join(name.replace('/', "-"))
            .with_extension(extension)
    }
}
