//! The terms in which engines say where their locks are, so that two hosts can compare them.

/// Locks with a fallback have their own keys in Redis. With shared keys, a client that lacks the
/// fallback would be excluded only until the first outage. This way it is never excluded, so the
/// misconfiguration is noticed early.
pub(crate) const FALLBACK_KEY_PREFIX: &str = "fallback:";

pub(crate) const MISSING_FALLBACK_WARNING: &str = "other clients use this Redis with a fallback database, and their locks do not exclude this client's: configure the same fallback in all clients (LEASEHOLD_FALLBACK or --fallback for the CLI)";

/// Names a server. Unlike its address, its own ID is the same for every host.
pub(crate) fn describe_server(address: &str, id: Option<&str>) -> String {
    match id {
        Some(id) => format!("{address} (ID {id})"),
        None => address.to_owned(),
    }
}

/// Returns an HTTP endpoint without its login and its query, which may be secret.
pub(crate) fn public_endpoint(endpoint: &str) -> String {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("https", endpoint));
    let after_login = rest.rsplit('@').next().unwrap_or_default();
    let address = after_login.split('?').next().unwrap_or_default();
    format!("{scheme}://{address}")
}
