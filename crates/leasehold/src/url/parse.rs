//! Turns a store URL from a secret, an `.env` file or copied text into a [`Url`].

use super::known::SENTINEL_LOGIN;
use super::libpq_tls::LibpqTls;
use super::opt_out::{INSECURE, is_redis_verify_option};
use super::parts::{Url, UrlOption, split_hosts};
use super::scheme::Scheme;
use super::{comment, dsn, ignored_settings, mistakes};
use crate::error::Error;
use percent_encoding::percent_decode_str;

const MAX_URL_LEN: usize = 65_536;

const LINE_BREAKS_AND_TAB: [char; 3] = ['\t', '\n', '\r'];

impl Url {
    /// Parses a URL or another connection string, so that two ways of writing it never select
    /// different locks. The engine validates the hosts and its own options when it connects.
    ///
    /// It removes white space and control characters at both ends, and tabs and line breaks
    /// anywhere, as in the [URL standard](https://url.spec.whatwg.org/#concept-basic-url-parser). It
    /// also removes white space between hosts. Write `%20` and `%0A` for characters that belong to
    /// the URL.
    ///
    /// It accepts the URLs of other clients. `valkey://`, `zk://` and `k8s://` become `redis://`,
    /// `zookeeper://` and `kubernetes://`. The driver in `postgresql+asyncpg://` is dropped, as are
    /// pool and timeout options such as `connection_limit`, and unknown options whose names suggest
    /// neither an address, TLS nor a login. A password may contain `@` and `/`. JDBC URLs, libpq's
    /// `host=… dbname=…` and Go's `USER:PASSWORD@tcp(HOST)/DATABASE` are converted.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for an unknown scheme, and for a URL in
    /// quotes, which a shell removes but secrets and Docker's `--env-file` keep. Also for text
    /// copied along with a URL, such as a command or a trailing `# comment` that would select other
    /// locks, for an ignored option that hides another behind a wrong separator, and for more than
    /// 65,536 bytes.
    pub fn parse(text: &str) -> Result<Url, Error> {
        if text.len() > MAX_URL_LEN {
            return Err(Error::config(format!(
                "the URL of the store has more than {MAX_URL_LEN} bytes"
            )));
        }

        let written = text.trim_matches(is_invisible);
        let text = comment::without_harmless_comment(written).unwrap_or(written);

        // A comment may be why parsing fails, so the error about the comment takes precedence.
        let url = split_any_form(text).and_then(Url::normalize);
        comment::reject_comment(text, url.as_ref().ok())?;

        let mut url = url?;
        let warning = comment::comment_warning(written, &url);
        url.syntax_warnings.extend(warning);
        Ok(url)
    }

    /// Returns the warnings about dropped parts, unverified TLS and ignored settings.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.syntax_warnings.clone();
        warnings.extend(self.tls_warning());
        warnings.extend(LibpqTls::for_url(self).warnings);
        warnings.extend(ignored_settings::warning(self));
        warnings
    }

    /// Returns the warnings about the text itself, such as about the options that were dropped.
    pub fn syntax_warnings(&self) -> &[String] {
        &self.syntax_warnings
    }

    fn normalize(mut self) -> Result<Url, Error> {
        if self.scheme.is_redis() {
            self.take_fragment();
        }
        if self.has_slashes {
            for host in &mut self.hosts {
                host.retain(|c| !c.is_whitespace());
            }
        }

        mistakes::reject_misplaced_opt_out(&self)?;
        mistakes::reject_misplaced_password(&self)?;
        self.drop_ignored_options()?;

        // PostgreSQL and Redis sockets read their login from the options too.
        let needs_login_before_hosts = self.scheme.has_password()
            && self.scheme != Scheme::Postgres
            && !self.is_redis_socket();
        if needs_login_before_hosts && self.has_slashes {
            // Redis clients treat options as form-encoded.
            self.move_login_before_hosts(self.scheme.is_redis())?;
        }

        // A fallback's keys depend on whether the URL has a fragment, so this rule cannot change.
        let ends_with_verify_option = self.options.last().is_some_and(is_redis_verify_option);
        if ends_with_verify_option && self.has_slashes && !self.may_have_password_in_options() {
            self.drop_fragment();
        }
        mistakes::reject_misplaced_fragment(&self)?;

        // The parts that are left must not depend on whether a dropped option had followed them.
        let text = self.text();
        mistakes::reject_quotes(&text)?;
        if text.ends_with(is_invisible) {
            return Err(Error::config(
                "the URL has white space before a ? or an &: remove it",
            ));
        }
        Ok(self)
    }

    /// Moves the text after a `#` from the last part of a Redis URL to its fragment.
    fn take_fragment(&mut self) {
        let follows_password = self
            .options
            .iter()
            .rev()
            .nth(1)
            .is_some_and(UrlOption::is_password);

        // A password and the name of a Sentinel primary may contain a `#` of their own.
        let (last_part, may_contain_mark) = match self.options.last_mut() {
            Some(option) if option.is_any(&SENTINEL_LOGIN) => return,
            Some(option) if follows_password && option.value.is_none() => return,
            Some(option) => {
                let is_secret = option.is_secret();
                (option.value.as_mut().unwrap_or(&mut option.name), is_secret)
            }
            None if self.path.is_empty() => return self.take_fragment_from_hosts(),
            None => (&mut self.path, self.scheme == Scheme::RedisSentinel),
        };

        let start = if may_contain_mark {
            last_part.strip_suffix(INSECURE).map(str::len)
        } else {
            last_part.find('#')
        };
        if let Some(start) = start {
            self.fragment = last_part.split_off(start);
        }
    }

    /// A comma in the fragment separates no hosts.
    fn take_fragment_from_hosts(&mut self) {
        let mut hosts = self.hosts_text();
        if let Some(start) = hosts.find('#') {
            self.fragment = hosts.split_off(start);
            self.hosts = split_hosts(&hosts);
        }
    }

    /// Drops the fragment. `#insecure` becomes an option that means the same.
    pub(super) fn drop_fragment(&mut self) {
        if self.is_marked_insecure() {
            self.options.push(UrlOption::new("skip_verify", "true"));
        }
        self.fragment.clear();
    }

    /// Turns the options `user` (or `username`) and `password` into the login. A login that is
    /// already there takes precedence. `plus_is_space` is true if the options are form-encoded.
    pub(super) fn move_login_before_hosts(&mut self, plus_is_space: bool) -> Result<(), Error> {
        let mut take = |names: &[&str]| {
            let is_match = |option: &mut UrlOption| option.is_any(names) && option.value.is_some();
            let options: Vec<UrlOption> = self.options.extract_if(.., is_match).collect();
            if options
                .iter()
                .any(|option| option.value != options[0].value)
            {
                let name = names[0];
                return Err(Error::config(format!("the option {name} is given twice")));
            }

            let plus = if plus_is_space { " " } else { "+" };
            let value = options.first().map(|it| it.value().replace('+', plus));
            Ok(value.map(|value| dsn::encode_login(percent_decode_str(&value))))
        };

        let user = take(&["user", "username"])?;
        let password = take(&["password"])?;
        if user.is_none() && password.is_none() {
            return Ok(());
        }

        let mut login = self.login.take().unwrap_or_default();
        if login.user.is_empty() {
            login.user = user.unwrap_or_default();
        }
        if password.is_some() && login.password.as_deref().is_none_or(str::is_empty) {
            login.password = password;
        }
        self.login = login.unless_empty();
        self.options.retain(|option| !option.is_empty());
        Ok(())
    }
}

fn split_any_form(text: &str) -> Result<Url, Error> {
    if let Some(url) = dsn::parse(text)? {
        // The password is encoded by now, so it may contain these characters.
        if url.text().contains(LINE_BREAKS_AND_TAB) {
            return Err(Error::config(
                "the connection string has a line break or a tab: write it on one line",
            ));
        }
        return Ok(url);
    }

    mistakes::reject_quotes(text)?;
    let text = text.replace(LINE_BREAKS_AND_TAB, "");
    mistakes::reject_other_text(&text)?;
    let (scheme, rest) = text.split_once(':').unwrap_or_default();
    Url::split(scheme, rest)
}

fn is_invisible(c: char) -> bool {
    // A byte order mark, and what editors and web pages insert between words.
    c.is_whitespace()
        || c.is_control()
        || matches!(c, '\u{feff}' | '\u{200b}'..='\u{200f}' | '\u{2060}')
}

#[cfg(test)]
mod tests {
    use crate::url::tests::text_of;

    #[test]
    fn invisible_characters_are_ignored() {
        let plain = "etcd://u:p w@a,b?prefix=x y/";
        for url in [
            "etcd://u:p w@a,b?prefix=x y/\r",
            "\u{feff}etcd://u:p w@a,b?prefix=x y/\r\n\n\n",
            " \tetcd://u:p w@a,b?prefix=x y/ \u{a0}\u{200b}\0",
            "ETCD://u:p w@a, b\r?prefix=x y/",
            "Etcd://u:p w@a ,\n  b?prefix=x\r y/",
        ] {
            assert_eq!(text_of(url).unwrap(), plain, "{url:?}");
        }
    }

    #[test]
    fn urls_of_other_clients_are_normalized() {
        for (url, expected) in [
            ("valkey://h", "redis://h"),
            (
                "valkeys+cluster://a,b?prefix=x",
                "rediss+cluster://a,b?prefix=x",
            ),
            ("zk://u:p@a,b/app", "zookeeper://u:p@a,b/app"),
            ("postgresql+asyncpg://h/app", "postgresql://h/app"),
            ("postgresql+tls://h/app", "postgres+tls://h/app"),
            ("mysql+pymysql://h/app?charset=utf8mb4", "mysql://h/app"),
            (
                "postgres://h/app?connection_limit=1&schema=x&pgbouncer=true",
                "postgres://h/app?schema=x",
            ),
            ("redis://h/1?protocol=3", "redis://h/1"),
            ("unix://:p@/run/r.sock", "redis+unix://:p@/run/r.sock"),
            ("redis+tls://h", "rediss://h"),
            ("redis+socket:///run/r.sock", "redis+unix:///run/r.sock"),
            ("postgis://h/app", "postgres://h/app"),
            (
                "mysql://h/app?connectTimeout=9&cache_prep_stmts=1",
                "mysql://h/app",
            ),
            (
                "postgres://h/app?connect_timeout=9",
                "postgres://h/app?connect_timeout=9",
            ),
        ] {
            assert_eq!(text_of(url).unwrap(), expected);
        }
    }

    #[test]
    fn at_and_slash_in_password_do_not_change_host() {
        for (url, clean) in [
            (
                "redis://:p@s/s@h:1/2?prefix=x",
                "redis://:p%40s%2Fs@h:1/2?prefix=x",
            ),
            ("redis://u:a/b+c=@h", "redis://u:a%2Fb+c=@h"),
            ("redis://:p@a/0#x@b", "redis://:p@a/0#x@b"),
            (
                "rediss+cluster://u:p/w#@a,b",
                "rediss+cluster://u:p%2Fw%23@a,b",
            ),
            (
                "postgres://u:p@s/s@h/app?a=b@c",
                "postgres://u:p%40s%2Fs@h/app?a=b@c",
            ),
            ("mysql://u:p@s/s@h/app", "mysql://u:p%40s%2Fs@h/app"),
            ("postgres://u:p@h/my@app", "postgres://u:p@h/my@app"),
            ("redis+unix:///run/a:b/c@d", "redis+unix:///run/a:b/c@d"),
            ("zookeeper://u:p@h/a@b/c", "zookeeper://u:p@h/a@b/c"),
        ] {
            assert_eq!(text_of(url).unwrap(), clean);
            assert_eq!(text_of(clean).unwrap(), clean);
        }
    }

    #[test]
    fn significant_characters_are_kept() {
        let password = "postgres://u:a?pool&b@h/app";
        assert_eq!(text_of(password).unwrap(), password);
        for url in [
            "sqlite:/My Files, a/L.db?fs=any",
            "redis://U:P@h/0?prefix=A%0A",
        ] {
            assert_eq!(text_of(url).unwrap(), url);
        }
    }

    #[test]
    fn white_space_before_a_dropped_option_is_rejected() {
        for (text, is_valid) in [
            ("redis://h?prefix=a &timeout=5", false),
            ("postgres://h/app ?pool_size=5", false),
            ("redis://h ?timeout=5", true),
            ("redis://h?prefix=a%20&timeout=5", true),
            ("redis://h?prefix=a b&timeout=5", true),
            ("redis://h?password=a &timeout=5", true),
        ] {
            assert_eq!(text_of(text).is_ok(), is_valid, "{text}");
        }
    }

    #[test]
    fn login_option_may_be_repeated_only_unchanged() {
        let error = text_of("redis://h?password=hunter2&password=hunter3").unwrap_err();
        assert_eq!(error.to_string(), "the option password is given twice");
        assert!(text_of("mysql://h/d?user=a&username=b").is_err());

        for text in ["mysql://h/d?user=a&user=a", "mysql://a@h/d?user=b"] {
            assert_eq!(text_of(text).unwrap(), "mysql://a@h/d");
        }
    }

    #[test]
    fn password_option_replaces_only_a_blank_password() {
        assert_eq!(text_of("redis://u:@h?password=p").unwrap(), "redis://u:p@h");
        assert_eq!(
            text_of("redis://u:q@h?password=p").unwrap(),
            "redis://u:q@h"
        );
    }

    #[test]
    fn jdbc_and_go_strings_have_line_breaks_only_in_passwords() {
        for (text, is_valid) in [
            ("jdbc:mysql://h/d?\nsocket=/run/s", false),
            ("u:p@tcp(h)/\td", false),
            ("jdbc:mysql://h/d\r\n", true),
            ("jdbc:mysql://h/d?password=a\tb", true),
            ("u:a\nb@tcp(h)/d", true),
        ] {
            assert_eq!(text_of(text).is_ok(), is_valid, "{text:?}");
        }
    }

    #[test]
    fn quoted_url_is_rejected_without_showing_password() {
        for url in [
            "\"redis://:hunter2@h\"",
            "'redis://:hunter2@h'\n",
            "redis://:hunter2@h\"",
            "etcd://u:hunter2@h?prefix=\"a/\"&x=1",
            "\"\"",
        ] {
            let error = text_of(url).unwrap_err().to_string();
            assert!(
                error.contains("quotes") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
