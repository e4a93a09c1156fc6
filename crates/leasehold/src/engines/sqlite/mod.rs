//! The engine for a SQLite file, which the processes of one host share.
#![doc = include_str!("docs.md")]

mod config;
mod default_file;
#[cfg(feature = "diagnose")]
pub(crate) mod diagnose;
mod file;
mod origin;
mod queue;
mod reader;
mod reboot;
mod record;
mod rows;
mod store;
mod sweep;
mod view;
mod wake;
mod window;
mod worker;

pub use default_file::{default_path, second_default_file};

use crate::engine::{
    Capabilities, Context, Engine, EngineFuture, Inspection, Reach, Reply, Request,
};
use crate::error::Error;
use crate::runtime::Runtime;
use crate::url::Url;
use config::Config;
use leasehold_core::{ClaimId, Instant, ResourceName};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use store::Store;
use tokio::sync::oneshot;
use worker::{Job, NAME, Worker};

/// Returns the path of a URL, without accessing the file.
#[cfg(any(test, fuzzing))]
pub(crate) fn destination(url: &Url) -> Result<String, Error> {
    Ok(Config::parse(url)?.path.display().to_string())
}

/// One client's engine on a lock database.
pub(crate) struct SqliteEngine {
    /// SQLite blocks, so each call is sent to the database's own thread.
    jobs: Sender<Job>,
    path: PathBuf,
}

impl SqliteEngine {
    /// Opens the lock database at `url` (`sqlite:PATH`), or creates it.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) if the URL, the file system or the file is
    /// not usable, [`ErrorKind::Permission`](crate::ErrorKind::Permission) if this user may not use
    /// it, and [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the database is busy or
    /// cannot be opened at present.
    pub(crate) fn open(url: &Url, context: Context) -> Result<Arc<dyn Engine>, Error> {
        SqliteEngine::start(url, context).map_err(|error| error.with_engine(NAME))
    }

    fn start(url: &Url, context: Context) -> Result<Arc<dyn Engine>, Error> {
        if context.events.is_read_only() {
            return Ok(Arc::new(reader::ReadOnlyEngine::open(
                Config::parse(url)?,
                &context.runtime,
            )?));
        }

        let config = Config::parse(url)?;
        let path = config.path.clone();
        let store = default_file::open_linked(&path, || Store::open(config, &context))?;
        let (jobs, receiver) = channel();
        let worker = Worker::new(store, context, receiver)?;

        Runtime::thread("leasehold-sqlite", move || worker.run()).map_err(|error| {
            Error::unavailable("cannot start a thread for the lock database").caused_by(error)
        })?;
        Ok(Arc::new(SqliteEngine { jobs, path }))
    }

    /// Sends a job to the database's thread. Returns a future of its reply.
    fn submit<T: Send + 'static>(
        &self,
        job: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> Job,
    ) -> EngineFuture<T> {
        let (reply, receiver) = oneshot::channel();
        if self.jobs.send(job(reply)).is_err() {
            return Box::pin(async { Err(worker::closed_error()) });
        }

        Box::pin(async {
            receiver
                .await
                .unwrap_or_else(|_| Err(worker::closed_error().with_unknown_outcome()))
        })
    }
}

impl fmt::Debug for SqliteEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqliteEngine").finish_non_exhaustive()
    }
}

impl Engine for SqliteEngine {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            permits: true,
            push: true,
            ..Capabilities::with_queue(NAME, Reach::Host)
        }
    }

    fn send(&self, request: Request) -> Option<Reply> {
        match self.jobs.send(Job::Request(request)) {
            Ok(()) => None,
            Err(unsent) => unsent.0.rejection(worker::closed_error()),
        }
    }

    fn replies_to_every_request(&self) -> bool {
        true
    }

    fn forget(&self, claim: ClaimId) {
        // A closed engine has no claims left to forget.
        let _ = self.jobs.send(Job::Forget(claim));
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> EngineFuture<Inspection> {
        self.submit(|reply| Job::Inspect(resource, deadline, reply))
    }

    fn list(&self, deadline: Instant) -> EngineFuture<Vec<Inspection>> {
        self.submit(|reply| Job::List(deadline, reply))
    }

    fn resize(
        &self,
        resource: ResourceName,
        permits: u32,
        deadline: Instant,
    ) -> EngineFuture<Option<u32>> {
        self.submit(|reply| Job::Resize((resource, permits), deadline, reply))
    }

    fn transaction_check(&self) -> Option<String> {
        Some(include_str!("sql/holds.sql").into())
    }

    fn location(&self, _: Instant) -> EngineFuture<String> {
        Box::pin(std::future::ready(Ok(view::location(&self.path))))
    }

    fn close(&self) -> EngineFuture<()> {
        let closing = self.submit(Job::Close);
        // Closing twice is not an error.
        Box::pin(async { closing.await.or(Ok(())) })
    }
}
