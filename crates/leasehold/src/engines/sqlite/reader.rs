//! The engine of a read-only client: opens the database for each read, and creates no file.

use super::config::Config;
use super::file::{io_error, missing_dir_error, with_suffix};
use super::origin::LocalClient;
use super::rows::Rows;
use super::store::{OpenError, is_busy, is_new, sql_error, unknown_boot_error};
use super::view;
use super::worker::{NAME, closed_error};
use crate::engine::{Capabilities, Engine, EngineFuture, Inspection, Reach, Reply, Request};
use crate::error::Error;
use crate::runtime::system::files;
use crate::runtime::{self, BootClock, Runtime};
use leasehold_core::{Instant, ResourceName};
use rusqlite::{Connection, OpenFlags, Result as SqlResult};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long the first read waits for other processes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a lock database. A missing database has no locks.
#[derive(Clone, Debug)]
pub(super) struct ReadOnlyEngine {
    path: PathBuf,
    runtime: Runtime,
    /// Identifies this boot of the host, since the times in a row are on the clock of its own boot.
    boot: BootClock,
}

impl ReadOnlyEngine {
    /// Checks that the path is a lock database that this user can read, or could become one.
    pub(super) fn open(config: Config, runtime: &Runtime) -> Result<ReadOnlyEngine, Error> {
        if let Some(parent) = config.path.parent().filter(|parent| !parent.exists())
            && !config.creates_dir
        {
            return Err(missing_dir_error(parent));
        }

        let boot = runtime::boot_clock().map_err(unknown_boot_error)?;
        let reader = ReadOnlyEngine {
            path: config.path,
            runtime: runtime.clone(),
            boot,
        };

        reader.read(runtime.now() + OPEN_TIMEOUT, &|_, _| Ok(()))?;
        Ok(reader)
    }

    /// Runs `query` on its own thread, since SQLite blocks. Without a database, returns `empty`.
    fn spawn_query<T: Send + 'static>(
        &self,
        deadline: Instant,
        empty: T,
        query: impl Fn(Rows<'_>, LocalClient<'_>) -> SqlResult<T> + Send + 'static,
    ) -> EngineFuture<T> {
        let reader = self.clone();
        let (reply, receiver) = oneshot::channel();

        // If no thread can be started, the sender is dropped, which fails the future.
        let _ = Runtime::thread("leasehold-sqlite", move || {
            let result = reader
                .read(deadline, &query)
                .map(|result| result.unwrap_or(empty));
            let _ = reply.send(result.map_err(|error| error.with_engine(NAME)));
        });

        Box::pin(async { receiver.await.unwrap_or_else(|_| Err(closed_error())) })
    }

    fn read<T>(&self, deadline: Instant, query: &Query<'_, T>) -> Result<Option<T>, Error> {
        loop {
            let path = match files::canonical(&self.path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                path => path.map_err(|error| io_error(error, &self.path))?,
            };

            // Without a write-ahead log (WAL), no process has the database open. SQLite would then
            // create the WAL and its index, unless the file is opened as immutable. An immutable
            // read takes no lock, so it is repeated if the file has changed or got a WAL meanwhile.
            let mtime_if_unused = || {
                let mtime = fs::metadata(&path).and_then(|file| file.modified()).ok();
                let is_open = with_suffix(&path, "-wal").exists();
                if is_open { None } else { mtime }
            };
            let before = mtime_if_unused();
            let result = self.try_read(&path, before.is_some(), query);

            let is_busy = matches!(&result, Err(OpenError::Sql(error)) if is_busy(error));
            if (is_busy || before != mtime_if_unused()) && self.runtime.now() < deadline {
                Runtime::pause(Duration::from_millis(1));
                continue;
            }

            return result.map_err(|failure| match failure {
                OpenError::Sql(error) => sql_error(error, &path),
                OpenError::Other(error) => error,
            });
        }
    }

    fn try_read<T>(
        &self,
        path: &Path,
        is_immutable: bool,
        query: &Query<'_, T>,
    ) -> Result<Option<T>, OpenError> {
        if !path.is_file() {
            return Err(OpenError::Other(Error::config(format!(
                "{} is not a file",
                path.display()
            ))));
        }

        // Only a URI can have the option `immutable`. Escaping every byte makes any path valid
        // there.
        let encoded: String = path
            .as_os_str()
            .as_encoded_bytes()
            .iter()
            .map(|byte| format!("%{byte:02x}"))
            .collect();
        let uri = format!("file:{encoded}?immutable={}", u8::from(is_immutable));
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
        let db = Connection::open_with_flags(uri, flags)?;
        db.busy_timeout(Duration::ZERO)?;

        db.execute_batch("BEGIN")?;
        if is_new(&db, path)? {
            return Ok(None);
        }

        Ok(Some(query(
            Rows(&db),
            LocalClient::read(&self.boot, &self.runtime),
        )?))
    }
}

type Query<'q, T> = dyn Fn(Rows<'_>, LocalClient<'_>) -> SqlResult<T> + 'q;

impl Engine for ReadOnlyEngine {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            permits: true,
            ..Capabilities::with_queue(NAME, Reach::Host)
        }
    }

    fn send(&self, request: Request) -> Option<Reply> {
        Some(request.refuse(Error::config("this client is read-only")))
    }

    fn inspect(&self, resource: ResourceName, deadline: Instant) -> EngineFuture<Inspection> {
        let free = Inspection::free(resource.clone());
        self.spawn_query(deadline, free, move |rows, local| {
            view::inspect(rows, local, resource.clone())
        })
    }

    fn list(&self, deadline: Instant) -> EngineFuture<Vec<Inspection>> {
        self.spawn_query(deadline, Vec::new(), view::list)
    }

    fn location(&self, _: Instant) -> EngineFuture<String> {
        Box::pin(std::future::ready(Ok(view::location(&self.path))))
    }

    fn close(&self) -> EngineFuture<()> {
        Box::pin(async { Ok(()) })
    }
}
