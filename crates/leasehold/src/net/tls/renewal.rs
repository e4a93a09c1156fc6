//! Certificates and keys whose files are read again for each connection.

use crate::error::Error;
use crate::net::file;
use crate::runtime::Unpoisoned;
use std::path::{self, Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fmt, io};

/// PEM-encoded certificates or a key.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Pem {
    pub(crate) text: Vec<u8>,
    /// Where it comes from, for messages.
    pub(crate) origin: String,
    /// `None` if the text cannot be read again.
    file: Option<PathBuf>,
}

impl Pem {
    pub(crate) fn from_text(text: impl Into<Vec<u8>>, origin: &str) -> Pem {
        Pem {
            text: text.into(),
            origin: origin.to_owned(),
            file: None,
        }
    }

    /// Reads a file, or a pipe, which is never read again.
    pub(crate) fn from_file(file: &Path, origin: &str) -> io::Result<Pem> {
        let pem = Pem::from_text(file::read(file)?, origin);

        // The process may change its directory. Links are not resolved, since a renewal may
        // replace them, as in the volumes of Kubernetes.
        let file = path::absolute(file).ok().filter(|file| file.is_file());
        Ok(Pem { file, ..pem })
    }

    pub(super) fn is_renewable(&self) -> bool {
        self.file.is_some()
    }

    /// Keeps the text if the file cannot be read.
    fn read_again(&mut self) {
        // Opening a pipe that has taken the file's place would block.
        if let Some(file) = self.file.as_ref().filter(|file| file.is_file())
            && let Ok(text) = file::read(file)
        {
            self.text = text;
        }
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.origin)
    }
}

type Parser<T, const N: usize> = Box<dyn Fn(&[Pem; N]) -> Result<T, Error> + Send + Sync>;

/// A value that is parsed from `N` files, and follows their changes.
pub(crate) struct Renewable<T, const N: usize> {
    parse: Parser<T, N>,
    last_good: Mutex<Parsed<T, N>>,
}

struct Parsed<T, const N: usize> {
    sources: [Pem; N],
    value: Arc<T>,
}

impl<T, const N: usize> Renewable<T, N> {
    /// Parses the first value.
    ///
    /// # Errors
    /// Those of `parse`.
    pub(crate) fn new(
        sources: [Pem; N],
        parse: impl Fn(&[Pem; N]) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<Renewable<T, N>, Error> {
        let value = Arc::new(parse(&sources)?);
        Ok(Renewable {
            parse: Box::new(parse),
            last_good: Mutex::new(Parsed { sources, value }),
        })
    }

    /// Reads the files again. Returns the last good value if they are unusable, as they are between
    /// the replacement of a certificate and that of its key.
    pub(crate) fn current(&self) -> Arc<T> {
        let mut last_good = self.last_good.locked();
        let mut sources = last_good.sources.clone();
        sources.iter_mut().for_each(Pem::read_again);

        if sources != last_good.sources
            && let Ok(value) = (self.parse)(&sources)
        {
            let value = Arc::new(value);
            *last_good = Parsed { sources, value };
        }
        Arc::clone(&last_good.value)
    }

    /// Returns the value without reading the files.
    pub(super) fn last_good(&self) -> Arc<T> {
        Arc::clone(&self.last_good.locked().value)
    }
}

impl<T, const N: usize> fmt::Debug for Renewable<T, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewable").finish_non_exhaustive()
    }
}
