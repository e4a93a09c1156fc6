//! The store for PostgreSQL 12 or newer.
//!
//! Each lock is one row, which has the lock's record: its holders and waiters as text. `Postgres`
//! passes the record engine's reads and writes to a `Batcher`, which groups them into commits. Its
//! connections come from `opener`.

mod config;
#[cfg(feature = "diagnose")]
pub(crate) mod diagnose;
mod edit;
mod error_codes;
mod errors;
mod hand_off;
mod location;
mod opener;
mod pgpass;
mod products;
mod publications;
mod recovery;
mod session;
mod sql;
mod statements;
#[cfg(all(test, unix, feature = "_servers"))]
mod tests;
#[cfg(feature = "tls")]
mod tls;

use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{
    Change, EditSupport, Page, PageRequest, RecordStore, RecoveryStore, Scheduler, StoreProperties,
    Stored, Write,
};
use crate::engines::record::support::batch::{Batcher, MAX_BATCH_SIZE};
use crate::engines::record::support::batch_statement::Statement;
use crate::error::Error;
use crate::url::{CredentialSource, Url};
use async_trait::async_trait;
use config::Target;
use leasehold_core::ResourceName;
use leasehold_core::hand_off::HandOff;
use leasehold_core::table::Edit;
use opener::PgOpener;
use statements::{column_error, parse_row};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const NAME: &str = "postgres";

/// Connects to the database at `url`:
/// `postgres://[user[:password]@]host[:port][,host…]/database[?schema=…]`, or `postgres+tls://…`
/// (also `?ca=FILE`, `?cert=FILE&key=FILE`). A URL for `psql` works too. If it has no user or
/// password, they come from `PGUSER`, `PGPASSWORD` and `~/.pgpass`.
///
/// # Errors
/// `Config` for an invalid URL, `Permission` for a rejected login or missing privileges (including
/// the one to create missing tables), otherwise `Unavailable`. This makes one attempt; a connection
/// lost later is reopened in the background.
///
/// # Cancel safety
/// Dropping the future leaves nothing behind.
pub(crate) async fn connect(
    url: &Url,
    credentials: CredentialSource,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let (store, claims) = open_store(url, credentials, &context).await?;
    Ok(RecordEngine::start_after_pause(store, &context, claims).await)
}

async fn open_store(
    url: &Url,
    credentials: CredentialSource,
    context: &Context,
) -> Result<(Postgres, Claims), Error> {
    let mut target = Target::parse(url).map_err(|error| error.with_engine(NAME))?;
    target.credentials = credentials;
    let target = Arc::new(target);

    let claims = Claims::with_recovery(context, target.wants_recovery);
    let is_direct = Arc::new(AtomicBool::new(false));
    let cancelled_commits = Arc::new(AtomicU64::new(0));
    let opener = |listens| {
        let target = Arc::clone(&target);
        let claims = claims.clone();
        let is_direct = Arc::clone(&is_direct);
        let client = context.client;
        let runtime = context.runtime.clone();
        let (schemas, created) = Default::default();
        Arc::new(PgOpener {
            target,
            claims,
            client,
            listens,
            is_direct,
            cancelled_commits: Arc::clone(&cancelled_commits),
            schemas,
            created,
            publications: OnceLock::new(),
            version: OnceLock::new(),
            runtime,
        })
    };

    let store = Postgres {
        batcher: Batcher::new(opener(true), opener(false), &context.runtime, &claims),
    };
    store
        .batcher
        .link()
        .session()
        .await
        .map_err(|error| error.with_engine(NAME))?;

    Ok((store, claims))
}

/// Returns the servers and databases that a URL resolves to, without connecting.
#[cfg(any(test, fuzzing))]
pub(crate) fn destination(url: &Url) -> Result<String, Error> {
    let target = Target::parse(url)?;
    let hosts = target.hosts.iter().map(
        |config::Host {
             endpoint, config, ..
         }| { format!("{endpoint}/{}", config.get_dbname().unwrap_or_default()) },
    );
    let places = hosts.collect::<Vec<_>>().join(", ");

    let config = &target.hosts[0].config;
    let password = config.get_password().map(String::from_utf8_lossy);
    let schema = &target.sql.schema_name;
    let settings = (schema, config.get_user(), password, config.get_ssl_mode());
    Ok(format!("{places} | {settings:?}"))
}

/// One database. Notifications arrive on the first connection.
struct Postgres {
    batcher: Arc<Batcher<PgOpener>>,
}

#[async_trait]
impl RecordStore for Postgres {
    fn properties(&self) -> StoreProperties {
        StoreProperties {
            has_cheap_conflicts: true,
            has_costly_edits: true,
            hands_off_mutexes: true,
            can_arbitrate_fallback: true,
            timeline_marker: sql::TIMELINE_MARKER,
            max_poll_size: MAX_BATCH_SIZE,
            ..StoreProperties::new(NAME)
        }
    }

    fn transaction_check(&self) -> Option<String> {
        Some(self.batcher.database.target.sql.check_hold.clone())
    }

    async fn location(&self) -> Result<String, Error> {
        location::describe(self).await
    }

    fn warnings(&self) -> Vec<String> {
        let PgOpener {
            target,
            schemas,
            created,
            publications,
            version,
            ..
        } = &*self.batcher.database;
        let all = schemas
            .get()
            .filter(|all| all.contains(',') && !target.has_lock_schema);
        let current = &target.sql.schema_name;
        let describe = |all: &String| {
            let common = location::common_schema(all);
            format!(
                "this URL's locks are in the schema {current}, and there are locks in {all}, which do not exclude each other: add lock_schema={common} to the URL of every client"
            )
        };

        let public_warning = "creating the table lock in the schema public: Flyway and Prisma refuse to migrate a new database whose schema is not empty; add lock_schema=leasehold to the URL of all clients at once";
        let public_warning = (current == "public" && created.load(Ordering::Relaxed))
            .then(|| public_warning.to_owned());

        let publication_warning = publications
            .get()
            .map(|names| publications::warning(names, &target.sql));

        let product_warning = version
            .get()
            .and_then(|version| products::unsupported_product(version))
            .map(|product| product.to_string());

        all.map(describe)
            .into_iter()
            .chain(product_warning)
            .chain(public_warning)
            .chain(publication_warning)
            .collect()
    }

    fn has_other_places(&self) -> bool {
        !location::other_schemas(&self.batcher.database).is_empty()
    }

    async fn load_elsewhere(&self, name: &ResourceName) -> Result<Vec<(Stored, Error)>, Error> {
        location::load_from_other_schemas(self, name).await
    }

    fn notifies(&self) -> bool {
        self.batcher.database.is_direct.load(Ordering::Acquire)
    }

    fn scheduler(&self) -> Option<&dyn Scheduler> {
        Some(&self.batcher.scheduler)
    }

    fn recovery(&self) -> Option<&dyn RecoveryStore> {
        Some(&self.batcher)
    }

    async fn create(&self, name: &ResourceName, text: &str, entry: &str) -> Result<Write, Error> {
        self.batcher
            .execute(Statement::create(name, text, entry))
            .await
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        self.batcher.execute(Statement::swap(name, change)).await
    }

    fn edit_support(&self) -> EditSupport {
        EditSupport::Grants
    }

    async fn edit(
        &self,
        name: &ResourceName,
        edit: &Edit,
        max_delay: Duration,
    ) -> Result<Option<Write>, Error> {
        let statement = Statement::edit(name, edit);
        self.batcher.execute_solo(statement, max_delay).await
    }

    async fn hand_off(
        &self,
        name: &ResourceName,
        hand_off: HandOff,
    ) -> Result<Option<Write>, Error> {
        let statement = Statement::hand_off(name, hand_off);
        self.batcher.execute_solo(statement, Duration::ZERO).await
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.batcher.load(name).await
    }

    async fn inspect(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.batcher.inspect(name).await
    }

    fn overlaps_requests(&self) -> bool {
        self.batcher.database.is_direct.load(Ordering::Acquire)
    }

    async fn list(&self, request: PageRequest<'_>) -> Result<Page, Error> {
        let min_free_age = request.min_free_age_micros();
        let max_scanned = request.max_scanned as i64;
        let max_records = request.max_records as i64;
        let rows = self
            .batcher
            .database
            .query(
                self.batcher.polling_link(),
                sql::LIST,
                &[&request.after, &min_free_age, &max_scanned, &max_records],
            )
            .await?;

        let records = rows
            .iter()
            .map(|row| Ok((statements::row_name(row)?.to_owned(), parse_row(row)?)))
            .collect::<Result<_, Error>>()?;
        let is_at_scan_limit = rows
            .last()
            .is_some_and(|row| matches!(row.try_get(0), Ok(true)));
        if is_at_scan_limit || rows.len() == request.max_records {
            return Ok(Page::partial(records));
        }
        Ok(Page::last(records))
    }

    async fn load_changed(
        &self,
        versions: &[(ResourceName, u64)],
    ) -> Result<Vec<(ResourceName, Stored)>, Error> {
        self.batcher
            .database
            .load_changed(self.batcher.polling_link(), versions)
            .await
    }

    async fn remove(&self, records: &[(&str, u64)]) -> Result<(), Error> {
        let (names, versions): (Vec<&str>, Vec<i64>) = records
            .iter()
            .map(|(name, version)| (*name, *version as i64))
            .unzip();
        let link = self.batcher.polling_link();
        self.batcher
            .database
            .query(link, sql::REMOVE, &[&names, &versions])
            .await
            .map(drop)
    }

    async fn raise_counter(&self) -> Result<u64, Error> {
        let session = self.batcher.polling_link().session().await?;
        let rows = session.query(&session.sql.raise_and_read, &[]).await;
        let rows = rows.map_err(|error| errors::statement_error(error, &session.sql))?;

        let version: i64 = statements::only_row(&rows)?
            .try_get(0)
            .map_err(column_error)?;
        Ok(version.cast_unsigned())
    }

    fn on_timeout(&self, _: &ResourceName) {
        self.batcher.scheduler.check_connections();
    }

    fn close(&self) {
        self.batcher.close();
    }
}
