//! Parses a `redlock://` URL: several servers, and their shared options.

use super::NAME;
use crate::engines::redis::transport::config::{Target, read_settings};
use crate::error::Error;
use crate::url::{CredentialSource, Url};
use leasehold_core::HoldPolicy;
use std::time::Duration;

const DEFAULT_MAX_TTL: Duration = Duration::from_mins(5);

pub(crate) struct Config {
    pub(crate) targets: Vec<Target>,
    /// The longest allowed lease. A server that has lost its data does not vote for about this
    /// long, so that every lease that it has forgotten expires first.
    pub(super) max_ttl: Duration,
}

/// Returns the `redis://` URL of each server that a `redlock://` URL names.
///
/// # Errors
/// The URL is invalid.
pub fn servers(url: &Url) -> Result<Vec<Url>, Error> {
    Config::parse(url, &CredentialSource::default()).map_err(|error| error.with_engine(NAME))?;

    let mut shared = url.clone();
    shared.take_option("max_ttl");
    let hosts = url.hosts.iter();
    Ok(hosts.map(|host| shared.for_redis_server(host)).collect())
}

impl Config {
    /// Reads `redlock://[user:password@]host[:port],…[/db][?prefix=…&max_ttl=5m]`, or `redlocks://…`
    /// for TLS. Errors omit the password.
    pub(crate) fn parse(url: &Url, credentials: &CredentialSource) -> Result<Config, Error> {
        if url.waits_for_replicas() {
            return Err(Error::config(
                "redlock locks on independent servers, and cannot wait for replicas: remove the option replicas from the URL",
            ));
        }

        let settings = read_settings(url)?;
        let invalid = || settings.invalid("max_ttl", "400ms to 24h, such as 5m");
        let max_ttl = match settings.get("max_ttl") {
            Some(text) => parse_max_ttl(text).ok_or_else(invalid)?,
            None => DEFAULT_MAX_TTL,
        };

        let count = url.hosts.iter().filter(|host| !host.is_empty()).count();
        if count < 3 {
            return Err(Error::config(format!(
                "redlock needs three or more independent servers, separated by commas, and the URL names {count}; for one server use redis://"
            )));
        }

        let targets = Target::for_each_host(&settings, None, &url.path, credentials)?;
        reject_duplicates(&targets)?;
        Ok(Config { targets, max_ttl })
    }
}

fn reject_duplicates(targets: &[Target]) -> Result<(), Error> {
    let mut addresses: Vec<String> = targets
        .iter()
        .map(|target| format!("{:?}", target.address))
        .collect();
    addresses.sort();
    match addresses.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(Error::config(format!(
            "the URL names {} twice: each server has one vote",
            pair[0]
        ))),
        None => Ok(()),
    }
}

fn parse_max_ttl(text: &str) -> Option<Duration> {
    let (count, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };

    let ttl = Duration::from_millis(count.parse::<u64>().ok()?.checked_mul(unit_ms)?);
    (HoldPolicy::MIN_TTL..=HoldPolicy::MAX_TTL)
        .contains(&ttl)
        .then_some(ttl)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    fn parse(url: &str) -> Result<Config, Error> {
        Config::parse(&Url::parse(url)?, &CredentialSource::default())
    }

    fn error_of(url: &str) -> String {
        let error = parse(url).err().expect("the URL is invalid");
        assert_eq!(error.kind(), ErrorKind::Config);
        error.to_string()
    }

    #[test]
    fn servers_share_user_database_and_prefix() {
        let config =
            parse("redlock://me:p%40ss@a,b:7001,[::1]:7002/3?prefix=app%3A&max_ttl=90s").unwrap();
        let addresses: Vec<String> = config
            .targets
            .iter()
            .map(|target| format!("{:?}", target.address))
            .collect();

        assert_eq!(addresses, ["a:6379", "b:7001", "::1:7002"]);
        assert!(
            config
                .targets
                .iter()
                .all(|target| target.user.as_deref() == Some("me") && target.db == 3)
        );
        assert!(
            config
                .targets
                .iter()
                .all(|target| target.space.prefix() == "app:")
        );
        assert_eq!(config.max_ttl, Duration::from_secs(90));
        assert_eq!(parse("redlock://a,b,c").unwrap().max_ttl, DEFAULT_MAX_TTL);
    }

    #[test]
    fn too_few_or_duplicate_servers_are_rejected() {
        for url in [
            "redlock://a",
            "redlock://a,b",
            "redlock://",
            "redlock://a,,b",
        ] {
            assert!(error_of(url).contains("three or more"), "{url}");
        }
        assert_eq!(
            error_of("redlock://a,b,a:6379"),
            "the URL names a:6379 twice: each server has one vote"
        );
        assert!(parse("redlock://a,b,c,d").is_ok());
    }

    #[test]
    fn invalid_option_is_rejected_without_showing_password() {
        assert!(error_of("redlock://a,b,c?max_tl=5m").ends_with("prefix, db, recovery, max_ttl"));
        assert!(error_of("redlock://a,b,c?max_ttl=5").contains("such as 5m"));
        assert!(error_of("redlock://a,b,c?max_ttl=48h").contains("24h"));
        assert!(error_of("redlock://a,b,c?max_ttl=5m&max_ttl=6m").contains("twice"));
        assert!(!error_of("redlock://me:hunter2@a,b,c?prefx=1").contains("hunter2"));
    }
}
