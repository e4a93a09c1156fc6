//! Parses a `redlock://` URL: several servers, and their shared options.

use super::NAME;
use crate::engines::redis::transport::config::{Hosts, RedisOptions, Target};
use crate::error::Error;
use crate::url::{Url, clean_url, invalid_option};
use leasehold_core::HoldPolicy;
use std::time::Duration;

const DEFAULT_MAX_TTL: Duration = Duration::from_secs(300);

pub(super) struct Config {
    pub(super) targets: Vec<Target>,
    /// Each server's own `redis://` URL.
    pub(super) urls: Vec<String>,
    /// The longest allowed lease. A server that has lost its data does not vote for about this
    /// long, so that every lease that it has forgotten expires first.
    pub(super) max_ttl: Duration,
}

/// Returns the URL of each server that a `redlock://` URL names. They may contain a password.
///
/// # Errors
/// The URL is invalid.
pub fn servers(url: &str) -> Result<Vec<String>, Error> {
    Ok(Config::parse(url)
        .map_err(|error| error.with_engine(NAME))?
        .urls)
}

impl Config {
    /// Parses the URL forms that [`super::RedlockEngine::connect`] lists. Errors omit the password.
    pub(super) fn parse(url: &str) -> Result<Config, Error> {
        Config::parse_with(url, &RedisOptions::new())
    }

    pub(super) fn parse_with(url: &str, options: &RedisOptions) -> Result<Config, Error> {
        let url = clean_url(url)?;
        if Url::parse(&url).waits_for_replicas() {
            return Err(Error::config(
                "redlock locks on independent servers, and cannot wait for replicas: remove the option replicas from the URL",
            ));
        }

        let mut hosts = Hosts::parse(&url, "redlocks")?;
        let max_ttl = hosts
            .take_option("max_ttl")?
            .map_or(Ok(DEFAULT_MAX_TTL), |text| parse_max_ttl(&url, text))?;

        let urls: Vec<String> = hosts
            .names
            .iter()
            .map(|host| hosts.server_url(host, hosts.path))
            .collect();
        let options = &options.with_outer_options(&["max_ttl"]);
        let targets = urls
            .iter()
            .map(|url| Target::parse(url, options))
            .collect::<Result<Vec<Target>, Error>>()?;
        check_hosts(&hosts.names, &targets)?;

        Ok(Config {
            targets,
            urls,
            max_ttl,
        })
    }
}

fn check_hosts(hosts: &[&str], targets: &[Target]) -> Result<(), Error> {
    if hosts.len() < 3 || hosts.contains(&"") {
        return Err(Error::config(format!(
            "redlock needs three or more independent servers, separated by commas, and the URL names {}; for one server use redis://",
            hosts.iter().filter(|host| !host.is_empty()).count()
        )));
    }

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

fn parse_max_ttl(url: &str, text: &str) -> Result<Duration, Error> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let ms = match &text[digits..] {
        "ms" => Some(1),
        "s" => Some(1_000),
        "m" => Some(60_000),
        "h" => Some(3_600_000),
        _ => None,
    };

    let millis = text[..digits]
        .parse::<u64>()
        .ok()
        .zip(ms)
        .and_then(|(count, ms)| count.checked_mul(ms));

    let ttl = millis
        .map(Duration::from_millis)
        .filter(|ttl| (HoldPolicy::MIN_TTL..=HoldPolicy::MAX_TTL).contains(ttl));
    ttl.ok_or_else(|| invalid_option(url, "max_ttl", text, "400ms to 24h, such as 5m"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    fn error_of(url: &str) -> String {
        let error = Config::parse(url).err().expect("the URL is invalid");
        assert_eq!(error.kind(), ErrorKind::Config);
        error.to_string()
    }

    #[test]
    fn servers_share_user_database_and_prefix() {
        let config =
            Config::parse("redlock://me:p%40ss@a,b:7001,[::1]:7002/3?prefix=app%3A&max_ttl=90s")
                .unwrap();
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
        assert_eq!(
            Config::parse("redlock://a,b,c").unwrap().max_ttl,
            DEFAULT_MAX_TTL
        );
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
        assert!(Config::parse("redlock://a,b,c,d").is_ok());
    }

    #[test]
    fn invalid_option_is_rejected_without_showing_password() {
        assert!(error_of("redlock://a,b,c?max_tl=5m").ends_with("prefix, db, max_ttl"));
        assert!(error_of("redlock://a,b,c?max_ttl=5").contains("such as 5m"));
        assert!(error_of("redlock://a,b,c?max_ttl=48h").contains("24h"));
        assert!(error_of("redlock://a,b,c?max_ttl=5m&max_ttl=6m").contains("twice"));
        assert!(!error_of("redlock://me:hunter2@a,b,c?prefx=1").contains("hunter2"));
    }
}
