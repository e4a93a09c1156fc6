//! Parses a `redlock://` URL: several servers, and their shared options.

use super::NAME;
use crate::engines::redis::transport::config::{Hosts, RedisOptions, Target};
use crate::error::Error;
use crate::url::clean_url;
use leasehold_core::HoldPolicy;
use std::time::Duration;

const MAX_TTL: Duration = Duration::from_secs(300);

pub(super) struct Config {
    pub(super) targets: Vec<Target>,
    /// Each server's own `redis://` URL.
    pub(super) urls: Vec<String>,
    /// The longest allowed lease, and so the longest that a server can forget by losing its data.
    pub(super) max_ttl: Duration,
}

/// Returns the URL of each server that a `redlock://` URL names. They may contain a password.
///
/// # Errors
/// The URL is invalid.
pub fn servers(url: &str) -> Result<Vec<String>, Error> {
    Ok(Config::read(url).map_err(|error| error.on(NAME))?.urls)
}

impl Config {
    /// Parses the URL forms that [`super::RedlockEngine::connect`] lists. Errors omit the password.
    pub(super) fn read(url: &str) -> Result<Config, Error> {
        Config::read_with(url, &RedisOptions::new())
    }

    pub(super) fn read_with(url: &str, options: &RedisOptions) -> Result<Config, Error> {
        let url = clean_url(url)?;
        let mut hosts = Hosts::read(&url, "redlocks")?;
        let max_ttl = hosts.take("max_ttl")?.map_or(Ok(MAX_TTL), duration)?;
        let urls: Vec<String> =
            hosts.names.iter().map(|host| hosts.url_of(host, hosts.path)).collect();
        let targets = urls
            .iter()
            .map(|url| Target::read(url, options))
            .collect::<Result<Vec<Target>, Error>>()?;
        check_hosts(&hosts.names, &targets)?;
        Ok(Config { targets, urls, max_ttl })
    }
}

fn check_hosts(hosts: &[&str], targets: &[Target]) -> Result<(), Error> {
    if hosts.len() < 3 || hosts.contains(&"") {
        return Err(Error::config(format!(
            "redlock needs three or more independent servers, separated by commas, and the URL names {}; for one server use redis://",
            hosts.iter().filter(|host| !host.is_empty()).count()
        )));
    }
    let mut places: Vec<String> =
        targets.iter().map(|target| format!("{:?}", target.address)).collect();
    places.sort();
    match places.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => {
            Err(Error::config(format!("the URL names {} twice: each server has one vote", pair[0])))
        }
        None => Ok(()),
    }
}

fn duration(text: &str) -> Result<Duration, Error> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let ms = match &text[digits..] {
        "ms" => Some(1),
        "s" => Some(1_000),
        "m" => Some(60_000),
        "h" => Some(3_600_000),
        _ => None,
    };
    let spans =
        text[..digits].parse::<u64>().ok().zip(ms).and_then(|(count, ms)| count.checked_mul(ms));
    let span = spans
        .map(Duration::from_millis)
        .filter(|span| (HoldPolicy::MIN_TTL..=HoldPolicy::MAX_TTL).contains(span));
    span.ok_or_else(|| {
        Error::config(format!(
            "max_ttl must be a duration from 400ms to 24h, such as 5m, got {text:?}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;

    fn refused(url: &str) -> String {
        let error = Config::read(url).err().expect("the URL is invalid");
        assert_eq!(error.kind(), ErrorKind::Config);
        error.to_string()
    }

    #[test]
    fn a_url_names_all_servers_with_one_user_database_and_prefix() {
        let config =
            Config::read("redlock://me:p%40ss@a,b:7001,[::1]:7002/3?prefix=app%3A&max_ttl=90s")
                .unwrap();
        let places: Vec<String> =
            config.targets.iter().map(|target| format!("{:?}", target.address)).collect();
        assert_eq!(places, ["a:6379", "b:7001", "::1:7002"]);
        assert!(
            config
                .targets
                .iter()
                .all(|target| target.user.as_deref() == Some("me") && target.db == 3)
        );
        assert!(config.targets.iter().all(|target| target.space.prefix() == "app:"));
        assert_eq!(config.max_ttl, Duration::from_secs(90));
        assert_eq!(Config::read("redlock://a,b,c").unwrap().max_ttl, MAX_TTL);
    }

    #[test]
    fn fewer_than_three_servers_or_one_of_them_twice_is_refused() {
        for url in ["redlock://a", "redlock://a,b", "redlock://", "redlock://a,,b"] {
            assert!(refused(url).contains("three or more"), "{url}");
        }
        assert_eq!(
            refused("redlock://a,b,a:6379"),
            "the URL names a:6379 twice: each server has one vote"
        );
        assert!(Config::read("redlock://a,b,c,d").is_ok());
    }

    #[test]
    fn a_wrong_option_is_refused_without_the_password() {
        assert!(refused("redlock://a,b,c?max_ttl=5").contains("such as 5m"));
        assert!(refused("redlock://a,b,c?max_ttl=48h").contains("24h"));
        assert!(refused("redlock://a,b,c?max_ttl=5m&max_ttl=6m").contains("twice"));
        assert!(!refused("redlock://me:hunter2@a,b,c?nope=1").contains("hunter2"));
    }
}
