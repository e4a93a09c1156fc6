//! Rejects text that is not a URL, or has a part in the wrong place.
//!
//! The errors never repeat the text, which may hold a password.

use super::known::SENTINEL_LOGIN;
use super::opt_out::INSECURE;
use super::parts::{Url, UrlOption};
use super::scheme::Scheme;
use crate::error::Error;

pub(super) fn reject_quotes(text: &str) -> Result<(), Error> {
    let quotes = ['"', '\'', '`', '“', '”', '‘', '’', '„', '«', '»'];
    // A pasted command line may end with a quote, and gets a more specific message.
    let ends_with_quote = text.ends_with(quotes) && !text.contains(char::is_whitespace);
    if text.starts_with(quotes) || ends_with_quote || text.contains("=\"") {
        return Err(Error::config(
            "the URL of the store is in quotes: remove them (secrets, Docker's --env-file and cmd's set keep quotes as part of the value)",
        ));
    }
    Ok(())
}

/// Rejects a command or an unsupported connection string that was pasted in place of a URL.
pub(super) fn reject_other_text(text: &str) -> Result<(), Error> {
    let first = text.split([' ', '=']).next().unwrap_or_default();
    let is_variable = |name: &str| name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let has_port = text
        .split_once(':')
        .is_some_and(|(_, rest)| rest.starts_with(|c: char| c.is_ascii_digit()));

    let command = "the URL of the store is a command: write only the URL, from its scheme on";
    let advice = match &*first.to_ascii_lowercase() {
        "psql" | "redis-cli" | "valkey-cli" if first.len() < text.len() => command,
        "export" if text.contains("://") => command,
        "data" | "dbname" | "host" | "hostaddr" | "server" | "user" if text.contains('=') => {
            "the store must be given as a URL: write postgres://USER:PASSWORD@HOST:PORT/DATABASE or mysql://"
        }
        _ if first.len() < text.len() && is_variable(first) && text.contains("://") => {
            "the URL of the store begins with the name of a variable: remove the name and its ="
        }
        _ if text.contains("@tcp(") && !text.contains("://") => {
            "the store must be given as a URL: write mysql://USER:PASSWORD@HOST:PORT/DATABASE, without tcp()"
        }
        // The format of StackExchange.Redis. The port rules out a file path, which may contain
        // anything.
        _ if text.contains(",password=") && has_port => {
            "the store must be given as a URL: write rediss://:PASSWORD@HOST:PORT, or redis:// without TLS"
        }
        _ => return Ok(()),
    };
    Err(Error::config(advice))
}

pub(super) fn unknown_scheme(scheme: &str) -> Error {
    let expected = "expected memory:, sqlite:PATH, redis://, rediss://, redis+unix:, redis+sentinel://, redis+cluster://, redlock://, postgres://, mysql://, etcd://, zookeeper://, s3://, gs://, az:// or kubernetes://";
    let hint = match scheme {
        "http" => "for etcd write etcd://HOST:2379, for object storage s3://BUCKET; ",
        "https" => {
            "for etcd write etcd+tls://HOST:2379, for object storage s3://BUCKET, for Upstash its URL with rediss://; "
        }
        "ecto" => "write postgres:// or mysql://; ",
        "file" | "sqlite3" => "for a lock file write sqlite:PATH; ",
        "tcp" | "tls" => "for Redis write redis://HOST:PORT, or rediss:// with TLS; ",
        "sentinel" => "for sentinels write redis+sentinel://HOST,HOST/NAME; ",
        _ => "",
    };

    // Do not echo an invalid scheme: it may be part of a password.
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
    if scheme.is_empty() || !scheme.chars().all(is_valid) {
        return Error::config(format!(
            "the URL must start with a scheme and a colon; {expected}"
        ));
    }

    Error::config(format!("unknown URL scheme {scheme:?}; {hint}{expected}"))
}

/// Rejects a password that would be mistaken for a host, database or unknown option, and shown.
pub(super) fn reject_misplaced_password(url: &Url) -> Result<(), Error> {
    let address = format!("{}{}{}", url.hosts_text(), url.path, url.fragment).to_ascii_lowercase();
    let login = url.login.clone().unwrap_or_default().to_string();
    let login = login.to_ascii_lowercase();

    // In the login, a keyword counts only after a separator, so that a password which merely
    // contains it is accepted.
    let has_keyword = |keyword: &&str| {
        let mut words = login.split([',', ';', '(', ' ']).skip(1);
        address.contains(keyword) || words.any(|word| word.starts_with(keyword))
    };
    let is_misplaced = ["password=", "pwd="].iter().any(has_keyword)
        || url
            .options()
            .any(|option| option.is_any(&["pass", "passwd", "pwd"]));

    if is_misplaced && !url.is_local() {
        return Err(Error::config(
            "the URL has its password in an unknown place: write SCHEME://USER:PASSWORD@HOST, or ?password=PASSWORD",
        ));
    }
    Ok(())
}

/// Rejects an `#insecure` that would be read as a part of an option.
pub(super) fn reject_misplaced_opt_out(url: &Url) -> Result<(), Error> {
    if !url.is_local() && url.query().contains(INSECURE) {
        return Err(Error::config(
            "the URL has #insecure inside an option: write the option skip_verify=true instead, or # as %23",
        ));
    }
    Ok(())
}

/// Rejects a `#` before the last part of a Redis URL. Other Redis clients would ignore all that
/// follows it, such as the prefix.
pub(super) fn reject_misplaced_fragment(url: &Url) -> Result<(), Error> {
    // In the sentinels' login, a `#` begins no fragment.
    let is_sentinel_login = |option: &UrlOption| option.is_any(&SENTINEL_LOGIN);
    let has_mark = |option: &UrlOption| option.contains('#') && !is_sentinel_login(option);
    // Nor does it in the name of a Sentinel primary, which is the last part then.
    let ends_with_name = url.scheme == Scheme::RedisSentinel && url.options.is_empty();
    let is_misplaced = url.hosts.iter().any(|host| host.contains('#'))
        || url.path.contains('#') && !ends_with_name
        || url.options().any(has_mark)
        || url.fragment.contains('?')
        || url.fragment.contains('&') && url.is_redis_with_tls()
        || !url.fragment.is_empty() && url.options.last().is_some_and(is_sentinel_login);

    if is_misplaced && url.scheme.is_redis() {
        return Err(Error::config(
            "the URL has a # that does not begin its last part: write it as %23, or move a fragment such as #insecure to the end; that may select other locks, so first stop all clients that have used the URL",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::url::tests::text_of;

    #[test]
    fn fragment_must_end_a_redis_url() {
        for text in [
            "rediss://h/0#insecure?prefix=x",
            "rediss://h?protocol=3#insecure&prefix=x",
            "rediss+sentinel://h/n?sentinel_password=hunter2#insecure",
            "redis://h/0#note?lazy=1",
            "redis://h?db=1#note&prefix=x",
            "redis://h?password=hunter2#x&db=1&lazy=1",
            "rediss://h/0#insecure&ssl_cert_reqs=none",
            "redis+unix:///s?password=hunter2#x",
        ] {
            let message = text_of(text).expect_err(text).to_string();

            assert!(message.contains("%23"), "{text}: {message}");
            assert!(!message.contains("hunter2"), "{message}");
        }

        for text in [
            "rediss://h/0?prefix=x#insecure",
            "rediss+sentinel://h/n#insecure",
            "redis+sentinel://h/main#1",
            "redis://h?user=u&username=u&password=p",
            "rediss://:p#insecure@h",
            "redis://h?password=a#b&prefix=x&timeout=5",
            "redis://h?lazy=1&password=a#b",
            "redis://h?client_name=worker#1&prefix=x",
            "redis://h?prefix=a%23b&db=1#note",
            "redis+sentinel://h/main%231?sentinel_password=a#b",
            "etcd://h?prefix=a#b&tls=off",
        ] {
            text_of(text).expect(text);
        }
    }
}
