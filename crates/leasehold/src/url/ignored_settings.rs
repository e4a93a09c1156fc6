//! Warns about settings that seem to select where the locks are, but do not.
//!
//! Applying them would move the locks of a running fleet, so that two processes could hold one. The
//! warnings repeat no value, since a part of a password can end up anywhere in a malformed URL.

use super::parts::Url;
use super::scheme::Scheme;
use super::settings::{Settings, decode};

/// Returns the warnings about a URL in this process's environment.
pub(crate) fn warnings(url: &Url) -> Vec<String> {
    placeholder_warning(url)
        .into_iter()
        .chain(database_warning(url))
        .collect()
}

fn placeholder_warning(url: &Url) -> Option<String> {
    // A password may contain any text, and the server rejects a wrong one.
    let public = url.redacted();
    let (_, rest) = public.split_once("${")?;

    let warning = "the URL contains an unexpanded ${…}, so its locks do not exclude those of clients that expand it: write the variable's value, or %24 for a literal $";
    rest.contains('}').then(|| warning.to_owned())
}

/// Warns if libpq would complete a PostgreSQL URL with another database than Leasehold does.
fn database_warning(url: &Url) -> Option<String> {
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

    Some(format!(
        "{variable} is set, but does not select the database, so the locks are in the database {used}: name the same database in the URL of every client"
    ))
}

/// Follows libpq's order of precedence. `user` is empty if the URL has none.
fn ignored_variable(user: &str) -> Option<&'static str> {
    let env = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let used = if user.is_empty() { "postgres" } else { user };

    if env("PGSERVICE").is_some() {
        return Some("PGSERVICE");
    }
    if let Some(database) = env("PGDATABASE") {
        return (database != used).then_some("PGDATABASE");
    }
    (user.is_empty() && env("PGUSER")? != used).then_some("PGUSER")
}
