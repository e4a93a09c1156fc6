//! Tests that a store has conditional writes, and finds the form of ETag that it accepts.
//!
//! The first client of a prefix runs the probe and stores the result in a marker object. Other
//! clients may probe at the same time, and a store may allow only one write per second and object.

use super::transport::{no_conditional_writes, to_error};
use crate::error::{Error, ErrorKind};
use crate::runtime::Runtime;
use futures_util::future::select;
use object_store::path::Path;
use object_store::{
    Error as StoreError, GetOptions, GetResult, ObjectStore, PutMode, UpdateVersion,
};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The form in which a store expects the ETag in `If-Match`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EtagForm {
    /// Exactly as the store sent it, which is normally in quotes.
    Verbatim,
    /// Without quotes: some versions of Ceph, and services built on it, match no other form.
    Unquoted,
}

impl EtagForm {
    /// In the order in which the probe tries them.
    const ALL: [EtagForm; 2] = [EtagForm::Verbatim, EtagForm::Unquoted];

    /// Returns the mode of a write that replaces only this version.
    pub(super) fn update_mode(self, mut version: UpdateVersion) -> PutMode {
        if self == EtagForm::Unquoted {
            version.e_tag = version.e_tag.map(|tag| tag.trim_matches('"').to_owned());
        }
        PutMode::Update(version)
    }

    /// The content of the marker.
    fn marker_content(self) -> &'static str {
        match self {
            EtagForm::Verbatim => "This store has conditional writes.\nIf-Match: verbatim\n",
            EtagForm::Unquoted => "This store has conditional writes.\nIf-Match: unquoted\n",
        }
    }
}

pub(super) fn version_of(object: &GetResult) -> UpdateVersion {
    UpdateVersion {
        e_tag: object.meta.e_tag.clone(),
        version: object.meta.version.clone(),
    }
}

/// No lock has this name.
const MARKER_OBJECT: &str = ".checked";

const TRIAL_OBJECT: &str = ".trial";

const MAX_ATTEMPTS: usize = 3;

pub(super) struct Probe {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) folder: Path,
    pub(super) runtime: Runtime,
}

impl Probe {
    /// Returns the stored result, or runs the probe if there is none. Fails like [`Probe::run`].
    pub(super) async fn load_or_run(&self) -> Result<EtagForm, Error> {
        let marker = self.read(MARKER_OBJECT).await?;
        if let Some(form) = marker.as_ref().and_then(parse_marker) {
            return Ok(form);
        }

        // Another client may finish its probe first, and its result is just as valid.
        let probed = select(pin!(self.run()), pin!(self.wait_for_marker()))
            .await
            .factor_first()
            .0;

        match probed {
            // The marker proves that the store has conditional writes, but names no form of ETag.
            // This user may not write, and so cannot test the form: assume the usual one.
            Err(error) if marker.is_some() && error.kind() == ErrorKind::Permission => {
                Ok(EtagForm::Verbatim)
            }
            probed => probed,
        }
    }

    /// Tests only that the folder can be read, for a client that never writes and needs no ETag.
    pub(super) async fn check_access(&self) -> Result<EtagForm, Error> {
        self.read(MARKER_OBJECT).await.map(|_| EtagForm::Verbatim)
    }

    async fn wait_for_marker(&self) -> Result<EtagForm, Error> {
        loop {
            self.runtime.sleep(Duration::from_millis(500)).await;
            // Errors are ignored here: this client's own probe gets and reports them too.
            if let Some(form) = self
                .read(MARKER_OBJECT)
                .await
                .ok()
                .flatten()
                .as_ref()
                .and_then(parse_marker)
            {
                return Ok(form);
            }
        }
    }

    /// Tests that the store rejects wrong conditions and accepts a correct one. Stores the result.
    ///
    /// # Errors
    /// `Unsupported` if the test fails, or the error of a request.
    pub(super) async fn run(&self) -> Result<EtagForm, Error> {
        // The trial object exists after the first create, so the store must reject the second.
        if self.accepts(PutMode::Create).await? && self.accepts(PutMode::Create).await? {
            return Err(no_conditional_writes());
        }

        for form in EtagForm::ALL {
            let wrong = UpdateVersion {
                e_tag: Some("\"0\"".into()),
                version: Some("1".into()),
            };
            if self.accepts(form.update_mode(wrong)).await? {
                return Err(no_conditional_writes());
            }

            if self.accepts_current_version(form).await? {
                // If this fails, the next client runs the probe again.
                let _ = self.store_result(form).await;
                return Ok(form);
            }
        }

        Err(Error::unsupported(
            "the server rejects a conditional write to an unchanged object, so a lock could never be renewed or released: use a bucket with conditional writes and without a retention policy",
        ))
    }

    /// False if the store keeps rejecting writes to an object that no other client has changed. A
    /// single rejection proves nothing: S3 may reject both of two concurrent writes.
    async fn accepts_current_version(&self, form: EtagForm) -> Result<bool, Error> {
        let version = async || match self.read(TRIAL_OBJECT).await? {
            Some((version, _)) => Ok(version),
            None => Err(Error::unavailable(
                "the server does not find an object that it has stored",
            )),
        };

        let mut current = version().await?;
        let mut rejections = 0;
        while rejections < MAX_ATTEMPTS {
            if self.accepts(form.update_mode(current.clone())).await? {
                return Ok(true);
            }

            self.sleep_jittered(Duration::from_millis(100)).await;
            let previous = std::mem::replace(&mut current, version().await?);
            rejections = if current == previous {
                rejections + 1
            } else {
                0
            };
        }

        Ok(false)
    }

    /// Writes the trial object. Returns false if the store rejects the condition.
    async fn accepts(&self, mode: PutMode) -> Result<bool, Error> {
        let mut attempts = 1;
        loop {
            // An ETag may be a hash of the content, and must change with each write.
            let text = format!(
                "Leasehold tests conditional writes: {:016x}\n",
                self.runtime.random()
            );
            match self.write(TRIAL_OBJECT, text, mode.clone()).await {
                Err(error) if error.kind() == ErrorKind::Unavailable && attempts < MAX_ATTEMPTS => {
                }
                result => return result,
            }

            attempts += 1;
            self.sleep_jittered(Duration::from_secs(1)).await;
        }
    }

    /// Writes the marker with a condition, since a bucket policy may allow no other writes.
    async fn store_result(&self, form: EtagForm) -> Result<bool, Error> {
        let mode = match self.read(MARKER_OBJECT).await? {
            Some(marker) if parse_marker(&marker) == Some(form) => return Ok(true),
            Some((version, _)) => form.update_mode(version),
            None => PutMode::Create,
        };
        self.write(MARKER_OBJECT, form.marker_content().to_owned(), mode)
            .await
    }

    async fn write(&self, name: &str, text: String, mode: PutMode) -> Result<bool, Error> {
        match self
            .store
            .put_opts(&self.folder.clone().join(name), text.into(), mode.into())
            .await
        {
            Ok(_) => Ok(true),
            Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. }) => Ok(false),
            Err(error) => Err(to_error(error)),
        }
    }

    /// Returns the version and the content of an object, or `None` if it does not exist.
    async fn read(&self, name: &str) -> Result<Option<(UpdateVersion, Vec<u8>)>, Error> {
        let path = self.folder.clone().join(name);
        let object = match self.store.get_opts(&path, GetOptions::default()).await {
            Err(StoreError::NotFound { .. }) => return Ok(None),
            object => object.map_err(to_error)?,
        };
        Ok(Some((
            version_of(&object),
            object.bytes().await.map_err(to_error)?.into(),
        )))
    }

    /// Sleeps for a random part of `max`, so that concurrent probes spread out.
    async fn sleep_jittered(&self, max: Duration) {
        self.runtime
            .sleep(max / 1000 * (self.runtime.random() % 1000) as u32)
            .await;
    }
}

/// Returns `None` for a marker that names no form, and so does not prove that a correct condition
/// is accepted.
fn parse_marker((_, content): &(UpdateVersion, Vec<u8>)) -> Option<EtagForm> {
    EtagForm::ALL
        .into_iter()
        .find(|form| content.starts_with(form.marker_content().as_bytes()))
}
