//! Reads the variables and files in which the clouds' tools keep their settings.

use crate::error::Error;
use crate::net::file;
use serde_json::Value;
use std::env;
use std::path::Path;
use std::str::FromStr;

/// Returns null if there is no such JSON file. A pipe is left unread for its real reader.
pub(super) fn read_json(path: &str) -> Value {
    let text = Path::new(path)
        .is_file()
        .then(|| file::read_text(path).ok())
        .flatten();
    serde_json::from_str(&text.unwrap_or_default()).unwrap_or_default()
}

/// An empty variable counts as unset: pipelines write one for each secret that is missing.
pub(super) fn env_var(name: &str) -> Option<String> {
    trimmed(&env::var(name).ok()?)
}

/// A secret that comes from a file often ends with a newline.
fn trimmed(value: &str) -> Option<String> {
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads a variable that may become a header: `object_store` panics on a control character there.
pub(super) fn env_secret(name: &str) -> Result<Option<String>, Error> {
    env_var(name)
        .map(|value| check_printable(name, value))
        .transpose()
}

fn check_printable(name: &str, value: String) -> Result<String, Error> {
    if value.contains(char::is_control) {
        return Err(Error::config(format!(
            "{name} contains a line break or another control character: set it to the value alone"
        )));
    }
    Ok(value)
}

/// Rejects a control character in any of the [`env_settings`].
pub(super) fn check_settings<K: FromStr>(prefix: &str) -> Result<(), Error> {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names
        .filter(|name| name.starts_with(prefix) && name.to_ascii_lowercase().parse::<K>().is_ok())
        .try_for_each(|name| env_secret(&name).map(drop))
}

pub(super) fn env_flag(name: &str) -> bool {
    let truthy = ["true", "1", "on", "yes", "y"];
    env_var(name).is_some_and(|value| truthy.contains(&&*value.to_ascii_lowercase()))
}

/// Returns the variables with this prefix that `object_store` knows.
pub(super) fn env_settings<K: FromStr>(prefix: &str) -> impl Iterator<Item = (K, String)> {
    env::vars_os().filter_map(move |(name, _)| {
        let name = name.to_str().filter(|name| name.starts_with(prefix))?;
        Some((name.to_ascii_lowercase().parse().ok()?, env_var(name)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_trimmed_and_control_characters_rejected() {
        assert_eq!(
            check_printable("TOKEN", trimmed(" SEK\r\n").unwrap()).unwrap(),
            "SEK"
        );
        assert_eq!(trimmed("\n"), None);
        for value in ["SEK\nRET", "SEK\u{1b}", "SEK\u{7f}"] {
            let error = check_printable("TOKEN", trimmed(value).unwrap())
                .unwrap_err()
                .to_string();
            assert!(error.contains("TOKEN") && !error.contains("SEK"), "{error}");
        }
    }
}
