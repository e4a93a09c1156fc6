//! Finds settings that seem to select where the locks are, but do not.
//!
//! Applying them would move the locks of a running fleet, so that two processes could hold one. The
//! messages repeat no value, since a part of a password can end up anywhere in a malformed URL.

use super::parts::Url;
use super::scheme::Scheme;
use super::settings::{Settings, decode};
use crate::error::Error;

/// The one variable that names a database. The others may well select the same one as the URL.
const DATABASE_VARIABLE: &str = "PGDATABASE";

/// Rejects a URL whose locks are certainly not where its user expects them.
pub(crate) fn reject(url: &Url) -> Result<(), Error> {
    // A label selects no locks. A password may contain any text, and the server rejects a wrong one.
    let mut unlabelled = url.clone();
    unlabelled
        .options
        .retain(|option| !option.is("application_name"));
    let public = unlabelled.redacted();
    for (start, end) in [("${", '}'), ("$(", ')')] {
        if public
            .split_once(start)
            .is_some_and(|(_, rest)| rest.contains(end))
        {
            return Err(Error::config(format!(
                "the URL contains an unexpanded {start}…{end}, so its locks would not exclude those of clients that expand it: write the variable's value, or %24 for a literal $"
            )));
        }
    }

    match database_mismatch(url) {
        Some((DATABASE_VARIABLE, message)) => Err(Error::config(message)),
        _ => Ok(()),
    }
}

/// Returns the warning about a URL that [`reject`] accepts.
pub(crate) fn warning(url: &Url) -> Option<String> {
    if has_variable_in_prefix(url) {
        return Some(
            "the URL's prefix contains $NAME, so its locks do not exclude those of clients that expand it: write the variable's value, or %24 for a literal $".to_owned(),
        );
    }

    let (variable, message) = database_mismatch(url)?;
    (variable != DATABASE_VARIABLE).then_some(message)
}

/// True for `$NAME`, which may be a variable that nothing has expanded, or be meant as it is.
fn has_variable_in_prefix(url: &Url) -> bool {
    let prefix = match url.scheme {
        Scheme::ZooKeeper | Scheme::Objects => &url.path,
        _ => url.option("prefix").unwrap_or_default(),
    };
    let starts_name = |c: char| c.is_ascii_alphabetic() || c == '_';
    prefix
        .split('$')
        .skip(1)
        .any(|rest| rest.starts_with(starts_name))
}

/// Returns the variable by which libpq would complete a PostgreSQL URL with another database than
/// Leasehold does, and a message.
fn database_mismatch(url: &Url) -> Option<(&'static str, String)> {
    if url.scheme != Scheme::Postgres {
        return None;
    }
    let settings = Settings::new(url).ok()?;
    let database = settings.get("dbname").unwrap_or(url.path.trim_matches('/'));
    if !database.is_empty() {
        return None;
    }

    let user = match settings.get("user") {
        Some(user) => user.to_owned(),
        None => decode(url.user_and_password().unwrap_or_default().0)?,
    };
    let variable = ignored_variable(&user)?;
    let used = if user.is_empty() {
        "postgres"
    } else {
        "that is named after the URL's user"
    };

    let message = format!(
        "{variable} is set, but does not select the database, so this URL means the database {used}: name the same database in the URL of every client"
    );
    Some((variable, message))
}

/// Follows libpq's order of precedence. `user` is empty if the URL has none.
fn ignored_variable(user: &str) -> Option<&'static str> {
    let env = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let used = if user.is_empty() { "postgres" } else { user };

    if env("PGSERVICE").is_some() {
        return Some("PGSERVICE");
    }
    if let Some(database) = env(DATABASE_VARIABLE) {
        return (database != used).then_some(DATABASE_VARIABLE);
    }
    (user.is_empty() && env("PGUSER")? != used).then_some("PGUSER")
}
