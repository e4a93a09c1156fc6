//! Handles a comment after a URL, which crontabs and env files keep as a part of the value.
//!
//! In `redis://cache?prefix=app # production`, the comment would become a part of the prefix, and
//! select other locks. A comment that changes the address of the locks is therefore rejected. One
//! that is certainly harmless is removed, and text that may belong to the URL stays.

use super::driver_options::is_driver_option;
use super::known::{LOGIN_OPTIONS, is_known_option};
use super::opt_out::INSECURE;
use super::parts::{Url, UrlOption};
use super::scheme::Scheme;
use super::split::split_login;
use crate::error::{Error, ErrorKind};
use percent_encoding::percent_decode_str;

/// The characters that begin a comment if white space precedes or follows them.
const COMMENT_MARKS: [char; 2] = ['#', ';'];

/// The usual file extensions of a lock database.
const FILE_EXTENSIONS: [&str; 4] = [".db", ".db3", ".sqlite", ".sqlite3"];

/// The options whose value is a part of the locks' address.
#[rustfmt::skip]
const ADDRESS_OPTIONS: [&str; 11] = [
    "db", "dbname", "first_store", "host", "hostaddr", "lock_schema", "port", "prefix", "schema",
    "socket", "unix_socket",
];

/// The options that select no locks, and whose value may contain any text, such as a file name.
#[rustfmt::skip]
const TEXT_OPTIONS: [&str; 13] = [
    "application_name", "ca", "cert", "key", "options", "passfile", "ssl-ca", "ssl_ca_certs",
    "sslcert", "ssl_certfile", "sslkey", "ssl_keyfile", "sslrootcert",
];

/// Removes a comment after a last option whose value is a number or a keyword, and selects no locks.
/// `None` if there is no such comment.
pub(super) fn without_harmless_comment(text: &str) -> Option<&str> {
    let tail = text.split_once(':').map_or(text, |(_, tail)| tail);
    let (_, address) = split_login(tail.strip_prefix("//").unwrap_or(tail), &[]);
    let last = address.split_once('?')?.1.rsplit('&').next()?;
    let mut marks = last.match_indices(COMMENT_MARKS).map(|(at, _)| at);
    let at = marks.find(|&at| last[..at].ends_with(char::is_whitespace))?;

    // `fs` is an option of SQLite, and `is_known_option` covers only stores with a password.
    let option = UrlOption::parse(last);
    let is_known = is_known_option(&option) || is_driver_option(&option) || option.name == "fs";
    let is_significant = option.is_any(&ADDRESS_OPTIONS)
        || option.is_any(&TEXT_OPTIONS)
        || option.is_any(&LOGIN_OPTIONS);
    // Text before an `@` may be a password, and the fragment `#insecure` is a TLS setting.
    let may_matter = is_significant || last.contains('@') || last[at..].contains(INSECURE);

    (is_known && !may_matter).then(|| text[..text.len() - last.len() + at].trim_end())
}

/// Returns a warning if an accepted URL seems to end with a comment. A password may contain any
/// text, and `worker #1` is more likely a name.
pub(super) fn comment_warning(text: &str, url: &Url) -> Option<String> {
    if without_harmless_comment(text).is_some() {
        return Some("the comment at the end of the URL is ignored: remove it".to_owned());
    }

    let stands_alone =
        find_comments(text).any(|comment| comment.is_shell_style() && comment.precedes_space());
    (stands_alone && !has_comment_in_password(url)).then(|| {
        "the URL has a # between spaces, which is read as a part of it: write it as %23, or remove it if it begins a comment".to_owned()
    })
}

/// Checks the user's text. `url` is what it was parsed to, unless that failed.
///
/// # Errors
/// Config, if a comment would become a part of the store's address.
pub(super) fn reject_comment(text: &str, url: Option<&Url>) -> Result<(), Error> {
    let is_harmful = |comment: &Comment<'_>| match url {
        Some(url) if url.is_local() => !comment.is_in_file_name(),
        Some(url) => comment.hides_host() || comment.changes_address(url),
        // Connection strings with other marks have messages of their own.
        None => comment.is_shell_style(),
    };

    let Some(Comment { mark, .. }) = find_comments(text).find(is_harmful) else {
        return Ok(());
    };
    Err(Error::config(format!(
        "the URL of the store ends with a {mark} comment, which is read as a part of it: remove the comment, or write a {mark} that belongs to the URL as %{:02X}; the URL without the comment may select other locks, so first stop all clients that have used it",
        u32::from(mark)
    )))
}

/// Adds a hint to a rejected login if the password in `url` may end with a comment. Such a URL is
/// valid, since a password can contain any text.
pub(crate) fn with_comment_hint(error: Error, url: &Url) -> Error {
    if error.kind() != ErrorKind::Permission || !has_comment_in_password(url) {
        return error;
    }
    error.with_hint(
        "if the URL ends with a comment, remove it: it is read as a part of the password",
    )
}

fn has_comment_in_password(url: &Url) -> bool {
    let in_options = url
        .options()
        .filter(|it| it.is_password())
        .map(UrlOption::value);
    let in_login = url.user_and_password().and_then(|(_, password)| password);

    in_options.chain(in_login).any(|password| {
        find_comments(&percent_decode_str(password).decode_utf8_lossy())
            .next()
            .is_some()
    })
}

/// A text that is split at what may be the start of a comment.
struct Comment<'a> {
    before: &'a str,
    mark: char,
    after: &'a str,
}

/// For each mark, returns its last occurrence after white space and its last one before it.
fn find_comments(text: &str) -> impl Iterator<Item = Comment<'_>> {
    COMMENT_MARKS.into_iter().flat_map(move |mark| {
        let splits = move || {
            let matches = text.rmatch_indices(mark);
            matches.map(move |(at, _)| Comment {
                before: &text[..at],
                mark,
                after: &text[at + 1..],
            })
        };

        [
            splits().find(Comment::follows_space),
            splits().find(Comment::precedes_space),
        ]
        .into_iter()
        .flatten()
    })
}

impl Comment<'_> {
    fn follows_space(&self) -> bool {
        self.before.ends_with(char::is_whitespace)
    }

    fn precedes_space(&self) -> bool {
        self.after.starts_with(char::is_whitespace)
    }

    fn is_shell_style(&self) -> bool {
        self.mark == '#' && self.follows_space()
    }

    /// True for names such as `Team # 2/locks.db` and `C# tools/locks.db`.
    fn is_in_file_name(&self) -> bool {
        let has_extension = |text: &str| {
            let name = text
                .split('?')
                .next()
                .unwrap_or_default()
                .trim_end()
                .to_ascii_lowercase();
            FILE_EXTENSIONS
                .iter()
                .any(|extension| name.ends_with(extension))
        };

        let continues = self.after.contains(['/', '\\']) || has_extension(self.after);
        continues && !has_extension(self.before)
    }

    /// True for `redis://:pw@cache:6379/0 # ask ops@example.com`. Its last `@` would make the real
    /// host a part of the password, which the client would then send to `example.com`.
    fn hides_host(&self) -> bool {
        let Some((_, address)) = self.before.trim_end().split_once("://") else {
            return false;
        };
        if !self.is_shell_style() || !self.after.contains('@') || address.contains('?') {
            return false;
        }

        let is_number = |text: &str| text.parse::<u32>().is_ok();
        let after_login = address.rsplit('@').next().unwrap_or_default();
        let (server, database) = after_login.split_once('/').unwrap_or((after_login, ""));
        let has_port = server
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && is_number(port));

        // A password such as `p@ss #1` may resemble one part of an address, but hardly two.
        let parts = [address.contains('@'), has_port, is_number(database)];
        parts.into_iter().filter(|&is_present| is_present).count() >= 2
    }

    /// False if the mark is in a password, or in an option that selects no locks.
    fn changes_address(&self, url: &Url) -> bool {
        // An address such as `ops@example.com` in the comment looks like the end of a login. The
        // real host, its path or options, and the mark are then all parsed as that login, and the
        // URL names another host.
        let separators: &[char] = if self.is_shell_style() {
            &['/', '?']
        } else {
            &['?']
        };
        let is_in_login = (url.login.as_ref())
            .is_some_and(|login| login.contains(&[self.mark]) && login.contains(separators));

        // Redis ignores a `#fragment`, so a comment in one is harmless. But white space before the
        // `#` would stay in the path or the option. It is removed only from the hosts.
        let ends_with_host =
            url.scheme == Scheme::Redis && url.path.is_empty() && url.options.is_empty();
        let leaves_space = self.is_shell_style() && !url.fragment.is_empty() && !ends_with_host;

        let selects_locks =
            |option: &&UrlOption| !option.is_secret() && !option.is_any(&TEXT_OPTIONS);
        let is_in_address = url.hosts.iter().any(|host| host.contains(self.mark))
            || url.path.contains(self.mark)
            || url
                .options()
                .filter(selects_locks)
                .any(|option| option.contains(self.mark));

        is_in_login || leaves_space || is_in_address
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::url::tests::{parse, text_of, warnings_of};

    #[test]
    fn trailing_comment_is_rejected() {
        for url in [
            "redis://:hunter2@h?prefix=app:",
            "redis://h/1",
            "redlock://a,b,c",
            "sqlite:/var/lib/locks.db",
            "etcd://h:2379?prefix=app/",
            "zookeeper://h/app",
            "postgres://h/app",
            "s3://bucket/locks",
            "jdbc:mysql://h/app?useSSL=false&socket=/run/a",
            "postgres://h/app?application_name=a&lock_schema=b",
            "host=h port=1 dbname=app",
            "u:hunter2@tcp(h)/app",
        ] {
            for comment in [
                " # prod",
                "\t#prod",
                "  # see docs/locks.md",
                " #",
                "\u{a0}# prod",
            ] {
                let error = text_of(&format!("{url}{comment}"))
                    .expect_err(url)
                    .to_string();

                assert!(
                    error.contains("# comment") && error.contains("other locks"),
                    "{error}"
                );
                assert!(!error.contains("hunter2"), "{error}");
            }
        }
        assert!(text_of("etcd://h:2379?prefix=app/ # ask ops@example.com").is_err());
    }

    #[test]
    fn mail_address_in_comment_does_not_become_the_host() {
        for url in [
            "redis://:hunter2@cache:6379/0",
            "redis://:hunter2@cache:6379",
            "redis://:hunter2@cache/0",
            "redis://cache:6379/0",
            "redlock://:hunter2@a:1,b:2,c:3",
            "etcd://u:hunter2@h:2379",
            "postgres://u:hunter2@h/app",
        ] {
            let text = format!("{url} # ask ops@example.com");

            let error = text_of(&text).expect_err(url).to_string();

            assert!(error.contains("# comment"), "{url}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn other_comment_styles_are_rejected() {
        for (url, mark) in [
            ("sqlite:a.db# prod", '#'),
            ("sqlite:locks# prod", '#'),
            ("sqlite:a.db #see docs/locks.md", '#'),
            ("sqlite:a.db ; was /tmp/b.db", ';'),
            ("etcd://h?prefix=q/# prod", '#'),
            ("s3://bucket/locks# prod", '#'),
            ("redis://h?prefix=q: ; prod", ';'),
            ("redis://h?prefix=q: ;prod", ';'),
            ("redis://h?prefix=q:; prod", ';'),
            ("redis://h ; prod", ';'),
            ("postgres://u:pw@h/app ; prod", ';'),
            ("etcd://h:2379?prefix=app/ ; ask ops@example.com", ';'),
        ] {
            let error = text_of(url).expect_err(url).to_string();

            assert!(error.contains(&format!("{mark} comment")), "{url}: {error}");
        }
    }

    #[test]
    fn rejected_login_hints_at_comment_in_password() {
        for (url, has_hint) in [
            ("redis://h?db=1&password=hunter2 # prod", true),
            ("postgres://h/app?user=u&password=hunter2 # prod", true),
            ("mysql://h/app?user=u&password=hunter2 ; prod", true),
            ("redis://h?password=hunter2#x", false),
        ] {
            let error = with_comment_hint(Error::permission("no"), &parse(url));

            let message = error.to_string();
            assert_eq!(message.contains("comment"), has_hint, "{url}");
            assert!(!message.contains("hunter2"), "{message}");
        }
    }

    #[test]
    fn comment_after_setting_is_ignored_with_a_warning() {
        for url in [
            "jdbc:mysql://h/app?useSSL=false",
            "jdbc:mysql://h/app?useSSL=true",
            "u:p@tcp(h)/app?tls=true",
            "postgres://h/app?lock_schema=a&sslmode=require",
            "redis://h?prefix=a&socket_timeout=5",
            "sqlite:/a.db?fs=any",
        ] {
            for comment in [" # prod", "\t#prod", " ; see #12"] {
                let text = format!("{url}{comment}");

                assert_eq!(text_of(&text).unwrap(), text_of(url).unwrap());
                assert!(warnings_of(&text)[0].contains("comment"), "{text}");
            }
        }
    }

    #[test]
    fn name_with_mark_is_kept_and_warns_only_if_ambiguous() {
        for (url, warns) in [
            ("postgres://h/app?application_name=worker #1", false),
            ("postgres://h/app?application_name=worker # prod", true),
            ("postgres://h/app?password=pass # word", false),
            ("etcd+tls://h?ca=/srv/team #2/ca.pem", false),
            ("sqlite:Team #2/locks.db", false),
            ("sqlite:Team # 2/locks.db", true),
            ("sqlite:Team %23 2/locks.db", false),
        ] {
            assert_eq!(text_of(url).unwrap(), url);
            assert_eq!(warnings_of(url).len(), usize::from(warns), "{url}");
        }
    }

    #[test]
    fn option_after_mark_still_selects_its_locks() {
        let url = text_of("redis://h?timeout=5 #x&prefix=a").unwrap();

        assert_eq!(url, "redis://h?prefix=a");
    }

    #[test]
    fn harmless_comment_mark_is_accepted() {
        for url in [
            "redis://h:6379 # prod",
            "redis://h:6379 # prod; ask first",
            "redis://:pass #word@h/1",
            "redis://:p@ss #1@h:6379/1",
            "redis://u:1234 # 5@h:6379/1",
            "redis://:a/1 #2@h:6379/1",
            "redis://:pw@h:6379 # prod",
            "postgres://h/app?password=pass #word",
            "host=h port=1 dbname=app password='pass # word'",
            "sqlite:/home/me/Project #2/locks.db",
            "sqlite:/var/lib/locks%20%23.db",
            "sqlite:/home/me/C# tools/locks",
            "sqlite:/home/me/a; b.db?fs=any",
            "sqlite:a#b;c.db",
            "redis://h?prefix=q:# prod",
            "redis://h?prefix=a;b%20%3B%20",
            "postgres://u:a/b; c@h/app",
            "etcd://u:pass ; word@h",
        ] {
            assert!(text_of(url).is_ok(), "{url}");
        }
    }
}
