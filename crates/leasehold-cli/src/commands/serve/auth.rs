//! Decides which requests may read the dashboard's data, and which may force-release locks.
//!
//! Without `--token-file`, only clients on this host may read. With it, each request for data needs
//! the token, and a force-release always does. The checks of `Host` and `Origin` keep other
//! websites from using the browser of such a client. `/metrics` and `/healthz` are not checked.

use super::listener::Peer;
use crate::args::Serve;
use crate::output::fault::Fault;
use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::{HeaderMap, StatusCode};
use std::net::IpAddr;
use std::path::Path;
use subtle::ConstantTimeEq;

const MIN_TOKEN_CHARS: usize = 16;

/// Any of these shows that a request has passed a proxy, and so may come from another host.
const PROXY_HEADERS: [&str; 5] = [
    "forwarded",
    "via",
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-real-ip",
];

/// An alternative to `Authorization`, which a proxy with basic authentication uses itself.
const TOKEN_HEADER: &str = "x-leasehold-token";

/// The status and the error message for a rejected request.
pub type Rejection = (StatusCode, String);

/// The access rules for the dashboard, its data and its actions.
#[derive(Debug)]
pub struct AuthPolicy {
    /// The accepted host names, in lower case.
    hosts: Vec<String>,
    token: Option<String>,
    /// True if locks can be force-released.
    pub allows_release: bool,
}

impl AuthPolicy {
    /// Reads the rules from the options.
    ///
    /// # Errors
    /// Bad usage, if the token file does not contain a valid token.
    pub fn new(args: &Serve) -> Result<AuthPolicy, Fault> {
        let hostname = leasehold::ClientInfo::this_process(None).host;
        let names = [strip_port(&args.listen).to_owned(), hostname];
        let hosts = args
            .page_host
            .iter()
            .chain(&names)
            .filter(|name| !name.is_empty());

        Ok(AuthPolicy {
            hosts: hosts.map(|name| normalize_host(name)).collect(),
            token: args.token_file.as_deref().map(read_token).transpose()?,
            allows_release: args.allow_release,
        })
    }

    /// Checks the `Host` header, to prevent DNS rebinding. Static files need no other check.
    ///
    /// # Errors
    /// If the host is neither an IP address nor a known name.
    pub fn check_host(&self, headers: &HeaderMap) -> Result<(), Rejection> {
        let host = header_str(headers, HOST.as_str()).unwrap_or_default();
        let name = strip_port(host);

        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let is_known =
            |name: &str| name == "localhost" || self.hosts.iter().any(|known| known == name);
        if is_address || is_known(&name.to_ascii_lowercase()) {
            return Ok(());
        }

        let msg = format!(
            "the dashboard does not accept the host name {name:?}; use an IP address, or start `leasehold serve` with --page-host"
        );
        Err((StatusCode::FORBIDDEN, msg))
    }

    /// Checks a request for data.
    ///
    /// # Errors
    /// If the host or the origin is wrong, or a required token is missing or wrong.
    pub fn check_data(&self, peer: &Peer, headers: &HeaderMap) -> Result<(), Rejection> {
        self.check_host(headers)?;
        check_origin(headers)?;

        let is_proxied = PROXY_HEADERS.iter().any(|name| headers.contains_key(*name));
        let is_local = peer.address.ip().to_canonical().is_loopback() && !is_proxied;
        // A local proxy may not identify itself, so a configured token is always required.
        if is_local && self.token.is_none() {
            return Ok(());
        }

        self.check_token(headers)
    }

    /// Checks a request to force-release a lock.
    ///
    /// # Errors
    /// If the host, the origin or the token is wrong, or force-releases are not allowed.
    pub fn check_release(&self, headers: &HeaderMap) -> Result<(), Rejection> {
        self.check_host(headers)?;
        check_origin(headers)?;

        if !self.allows_release {
            let msg = "start `leasehold serve` with --allow-release to force-release locks here";
            return Err((StatusCode::FORBIDDEN, msg.into()));
        }

        self.check_token(headers)
    }

    fn check_token(&self, headers: &HeaderMap) -> Result<(), Rejection> {
        let Some(token) = &self.token else {
            let msg =
                "start `leasehold serve` with --token-file to open the dashboard to other hosts";
            return Err((StatusCode::FORBIDDEN, msg.into()));
        };

        let bearer = || {
            headers
                .get(AUTHORIZATION)?
                .as_bytes()
                .strip_prefix(b"Bearer ")
        };
        let msg = match headers
            .get(TOKEN_HEADER)
            .map(|given| given.as_bytes())
            .or_else(bearer)
        {
            Some(given) if given.trim_ascii().ct_eq(token.as_bytes()).into() => return Ok(()),
            Some(given) if !given.is_ascii() => "wrong token: a token has only ASCII characters",
            Some(_) => "wrong token",
            None => "the dashboard needs its token, in the header X-Leasehold-Token",
        };

        // A 401 would make a browser forget its basic-auth password for a proxy in front of this
        // server. So the dashboard's script, which always sends `TOKEN_HEADER`, gets a 403.
        let is_browser = headers.contains_key(TOKEN_HEADER);
        Err((
            if is_browser {
                StatusCode::FORBIDDEN
            } else {
                StatusCode::UNAUTHORIZED
            },
            msg.into(),
        ))
    }
}

/// Rejects cross-site requests.
fn check_origin(headers: &HeaderMap) -> Result<(), Rejection> {
    let host = header_str(headers, HOST.as_str()).unwrap_or_default();
    let is_same_origin = |origin: &str| {
        let authority = origin.split_once("://").map(|(_, authority)| authority);
        authority.is_some_and(|authority| authority.eq_ignore_ascii_case(host))
    };

    let fetch_site = header_str(headers, "sec-fetch-site").unwrap_or("none");
    if !["none", "same-origin"].contains(&fetch_site) {
        return Err((
            StatusCode::FORBIDDEN,
            "cross-site requests are not allowed".into(),
        ));
    }

    let origin = header_str(headers, ORIGIN.as_str()).unwrap_or_default();
    if headers.contains_key(ORIGIN) && !is_same_origin(origin) {
        let msg = format!(
            "the request's Origin {origin:?} does not match its Host header {host:?}; a reverse proxy must forward the Host header (in nginx: proxy_set_header Host $http_host;)"
        );
        return Err((StatusCode::FORBIDDEN, msg));
    }

    Ok(())
}

fn header_str<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

/// Returns the host of an address, which may be a URL copied from a browser.
fn normalize_host(address: &str) -> String {
    let (_, authority) = address.split_once("://").unwrap_or(("", address));
    strip_port(authority.trim_end_matches('/')).to_ascii_lowercase()
}

fn strip_port(address: &str) -> &str {
    match address.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => address,
    }
}

const MAX_TOKEN_FILE_MIB: u64 = 1;

fn read_token(file: &Path) -> Result<String, Fault> {
    let invalid = |msg: &str| Fault::usage(format!("--token-file {}: {msg}", file.display()));

    let mut line = String::new();
    let read = leasehold::internal::open_text(file, MAX_TOKEN_FILE_MIB)
        .and_then(|mut text| text.read_line(&mut line));
    read.map_err(|error| invalid(&error.to_string()))?;

    let token = line.split('\r').next().unwrap_or_default().trim();
    if token.chars().count() < MIN_TOKEN_CHARS {
        return Err(invalid(&format!(
            "the token must have at least {MIN_TOKEN_CHARS} characters"
        )));
    }
    if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid(
            "the token is sent in an HTTP header, so use only ASCII letters, digits and punctuation",
        ));
    }

    Ok(token.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef";

    #[test]
    fn token_file_may_have_bom_crlf_or_utf16() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let marked = format!("\u{feff}{TOKEN}\r\n");
        let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();

        for bytes in [
            format!("{TOKEN}\r\n").into_bytes(),
            marked.into_bytes(),
            utf16,
        ] {
            std::fs::write(file.path(), &bytes).unwrap();

            assert_eq!(read_token(file.path()).unwrap(), TOKEN, "{bytes:?}");
        }
    }

    fn access(token: Option<&str>, allows_release: bool) -> AuthPolicy {
        AuthPolicy {
            hosts: vec!["locks.example".into()],
            token: token.map(String::from),
            allows_release,
        }
    }

    fn peer(address: &str) -> Peer {
        Peer::new(address.parse().unwrap())
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect()
    }

    fn status(result: Result<(), Rejection>) -> u16 {
        result.map_or_else(|(status, _)| status.as_u16(), |()| 200)
    }

    #[test]
    fn host_must_be_ip_address_or_known_name() {
        let get = |host: &str| status(access(None, false).check_host(&headers(&[("host", host)])));

        for host in [
            "localhost",
            "LocalHost:9464",
            "127.0.0.1:9464",
            "[::1]:9464",
            "10.0.0.7",
            "Locks.Example:80",
        ] {
            assert_eq!(get(host), 200, "{host}");
        }

        for host in [
            "evil.example:9464",
            "",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
        ] {
            assert_eq!(get(host), 403, "{host}");
        }

        assert_eq!(
            status(access(None, false).check_host(&HeaderMap::new())),
            403
        );
    }

    #[test]
    fn page_host_may_be_given_as_url() {
        for address in [
            "Locks.Example",
            "locks.example:8443",
            "https://locks.example:8443/",
        ] {
            assert_eq!(normalize_host(address), "locks.example", "{address}");
        }
    }

    #[test]
    fn cross_site_requests_are_rejected() {
        let check = |extra: (&'static str, &str)| {
            let headers = headers(&[("host", "localhost:1"), extra]);
            status(access(None, false).check_data(&peer("127.0.0.1:5"), &headers))
        };
        assert_eq!(check(("origin", "http://localhost:1")), 200);
        assert_eq!(check(("sec-fetch-site", "same-origin")), 200);
        for foreign in [
            ("origin", "http://localhost:2"),
            ("origin", "http://evil.example"),
            ("origin", "null"),
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-site", "same-site"),
        ] {
            assert_eq!(check(foreign), 403, "{foreign:?}");
        }
    }

    #[test]
    fn remote_and_proxied_clients_need_token() {
        let check = |token: Option<&str>, from: &str, extra: &[(&'static str, &str)]| {
            let headers = headers(&[&[("host", "localhost")][..], extra].concat());
            status(access(token, false).check_data(&peer(from), &headers))
        };
        let valid = [("authorization", "Bearer 0123456789abcdef")];

        assert_eq!(check(None, "127.0.0.1:5", &[]), 200);
        assert_eq!(check(None, "[::ffff:127.0.0.1]:5", &[]), 200);
        assert_eq!(check(None, "10.0.0.7:5", &[]), 403);
        for header in [
            ("forwarded", "for=10.0.0.7"),
            ("via", "1.1 proxy"),
            ("x-forwarded-for", "10.0.0.7"),
            ("x-forwarded-proto", "https"),
            ("x-real-ip", "10.0.0.7"),
        ] {
            assert_eq!(check(None, "127.0.0.1:5", &[header]), 403, "{header:?}");
            assert_eq!(check(Some(TOKEN), "127.0.0.1:5", &[header, valid[0]]), 200);
        }
        assert_eq!(check(Some(TOKEN), "10.0.0.7:5", &[]), 401);
        assert_eq!(
            check(
                Some(TOKEN),
                "10.0.0.7:5",
                &[("authorization", "Bearer 0123456789abcdeg")]
            ),
            401
        );
        assert_eq!(check(Some(TOKEN), "10.0.0.7:5", &valid), 200);
    }

    #[test]
    fn force_release_needs_token_and_allow_release() {
        let headers = headers(&[
            ("host", "localhost"),
            ("authorization", "Bearer 0123456789abcdef"),
        ]);
        assert_eq!(
            status(access(Some(TOKEN), true).check_release(&headers)),
            200
        );
        assert_eq!(
            status(access(Some(TOKEN), false).check_release(&headers)),
            403
        );

        let no_token = self::headers(&[("host", "localhost")]);
        assert_eq!(
            status(access(Some(TOKEN), true).check_release(&no_token)),
            401
        );
    }
}
