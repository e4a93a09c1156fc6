//! The names of the options that a URL may have.

use super::opt_out::{TLS_MODE_OPTIONS, is_verify_option};
use super::parts::{Url, UrlOption};
use super::scheme::Scheme;

/// Returns the options that Leasehold reads for a URL's store.
///
/// An option that is missing here may be dropped with only a warning. So each store has an arm,
/// and a new store does not compile without one.
#[deny(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]
pub(super) fn settings_of(url: &Url) -> Vec<&'static str> {
    let redis = |own: &[&'static str]| {
        let files: &[&str] = if url.is_redis_with_tls() {
            &TLS_FILES
        } else {
            &[]
        };
        [&["replicas", "prefix", "db", "recovery"], files, own].concat()
    };

    match url.scheme {
        Scheme::Memory => Vec::new(),
        Scheme::Sqlite => vec!["fs"],
        Scheme::Redis if url.is_redis_socket() => redis(&["user", "password"]),
        Scheme::Redis | Scheme::RedisCluster => redis(&[]),
        Scheme::RedisSentinel => redis(&SENTINEL_LOGIN),
        Scheme::Redlock => redis(&["max_ttl"]),
        Scheme::Postgres => [POSTGRES_SETTINGS, POSTGRES_TUNING, &TLS_FILES].concat(),
        Scheme::MySql => [MYSQL_SETTINGS, &TLS_FILES].concat(),
        Scheme::Etcd => vec!["prefix", "tls", "ca", "cert", "key"],
        Scheme::ZooKeeper => vec!["tls", "ca", "cert", "key"],
        Scheme::Objects => vec![
            "endpoint",
            "region",
            "credentials",
            "profile",
            "account",
            "ca",
        ],
        Scheme::Kubernetes => vec!["context", "kubeconfig", "in_cluster", "lease_names"],
    }
}

/// Returns the options that a URL's store or its driver reads, and those that would matter to any
/// store.
pub(super) fn important_options(url: &Url) -> Vec<&'static str> {
    let mut options = [
        &settings_of(url),
        STORE_OPTIONS,
        &LOGIN_OPTIONS,
        &TLS_MODE_OPTIONS,
    ]
    .concat();
    if url.scheme == Scheme::MySql {
        options.extend(MYSQL_TUNING);
    }
    options
}

/// True if some store that takes a password reads or ignores an option of this name. Any other name
/// after a password may be the rest of that password.
pub(super) fn is_known_option(option: &UrlOption) -> bool {
    let lists = [
        STORE_OPTIONS,
        FOREIGN_OPTIONS,
        &LOGIN_OPTIONS,
        &["recovery", "replicas"],
    ];
    lists.iter().any(|names| option.is_any(names))
        || is_tuning_option(option)
        || is_verify_option(option)
}

/// True for an option that only tunes a connection to a SQL database.
pub(super) fn is_tuning_option(option: &UrlOption) -> bool {
    option.is_any(POSTGRES_TUNING) || option.is_any(MYSQL_TUNING)
}

/// The options that hold a user or a password. Their values may contain an `@`.
pub(super) const LOGIN_OPTIONS: [&str; 9] = [
    "user",
    "username",
    "pass",
    "passwd",
    "pwd",
    "password",
    "sentinel_user",
    "sentinel_password",
    "sslpassword",
];

pub(super) const SENTINEL_LOGIN: [&str; 2] = ["sentinel_user", "sentinel_password"];

const TLS_FILES: [&str; 3] = ["ca", "cert", "key"];

#[rustfmt::skip]
const POSTGRES_SETTINGS: &[&str] = &[
    "channel_binding", "dbname", "host", "hostaddr", "load_balance_hosts", "lock_schema",
    "passfile", "password", "port", "recovery", "schema", "ssl", "sslaccept", "sslcert", "sslkey",
    "sslmode", "sslnegotiation", "sslrootcert", "tls", "user",
];

/// MySQL's driver reads all other options.
#[rustfmt::skip]
const MYSQL_SETTINGS: &[&str] = &[
    "recovery", "ssl", "sslaccept", "ssl-ca", "ssl-cert", "ssl-key", "ssl-mode", "tls",
    "unix_socket",
];

/// The options of the stores that take a password, except for those that only tune a connection.
#[rustfmt::skip]
const STORE_OPTIONS: &[&str] = &[
    "access_lease_ms", "built_in_roots", "ca", "cert", "channel_binding", "db", "dbname",
    "enable_cleartext_plugin", "first_store", "host", "hostaddr", "key", "load_balance_hosts",
    "lock_schema", "max_ttl", "passfile", "port", "prefer_socket", "prefix", "readOnly",
    "require_ssl", "schema", "secure_auth", "socket", "ssl-ca", "ssl_ca_certs", "sslcert",
    "ssl_certfile", "sslkey", "ssl_keyfile", "sslnegotiation", "sslrootcert", "unix_socket",
    "verify_ca", "verify_identity",
];

/// Leasehold applies only `connect_timeout` and `options`: locks need fixed values for the others.
#[rustfmt::skip]
const POSTGRES_TUNING: &[&str] = &[
    "application_name", "connect_timeout", "keepalives", "keepalives_idle", "keepalives_interval",
    "keepalives_retries", "options", "target_session_attrs", "tcp_user_timeout",
];

/// These belong to MySQL's driver.
#[rustfmt::skip]
const MYSQL_TUNING: &[&str] = &[
    "abs_conn_ttl", "abs_conn_ttl_jitter", "compression", "conn_ttl", "inactive_connection_ttl",
    "max_allowed_packet", "pool_max", "pool_min", "reset_connection", "stmt_cache_size",
    "tcp_nodelay", "ttl_check_interval", "wait_timeout",
];

/// The pool, timeout and encoding options of other clients. They select neither the server nor its
/// locks. No engine has an option of such a name, except for PostgreSQL's `connect_timeout`.
pub(super) const FOREIGN_OPTIONS: &[&str] = &[
    "allowMultiQueries",
    "allowNativePasswords",
    "allowPublicKeyRetrieval",
    "allowUsernameInURI",
    "autoReconnect",
    "binary_parameters",
    "cachePrepStmts",
    "characterEncoding",
    "charset",
    "checkout_timeout",
    "client_encoding",
    "clientFoundRows",
    "client_name",
    "collation",
    "command_timeout",
    "compress",
    "connection_limit",
    "conn_max_idle_time",
    "conn_max_lifetime",
    "connect_timeout",
    "context_timeout_enabled",
    "dateStrings",
    "decode_responses",
    "default_query_exec_mode",
    "defaultRowFetchSize",
    "description_cache_capacity",
    "dial_timeout",
    "enableKeepAlive",
    "enableOfflineQueue",
    "enableReadyCheck",
    "encoding",
    "encoding_errors",
    "fallback_application_name",
    "family",
    "gssencmode",
    "gsslib",
    "health_check_interval",
    "idle_timeout",
    "interpolateParams",
    "keepalives_count",
    "krbsrvname",
    "lazyConnect",
    "libraryName",
    "loc",
    "loginTimeout",
    "max_active_conns",
    "max_connections",
    "max_idle_conns",
    "max_retries",
    "maxRetriesPerRequest",
    "max_retry_backoff",
    "min_idle_conns",
    "min_retry_backoff",
    "multipleStatements",
    "multiStatements",
    "parseTime",
    "pgbouncer",
    "pool",
    "pool_fifo",
    "pool_health_check_period",
    "pool_max_conn_idle_time",
    "pool_max_conn_lifetime",
    "pool_max_conn_lifetime_jitter",
    "pool_max_conns",
    "pool_min_conns",
    "pool_recycle",
    "pool_size",
    "pool_timeout",
    "prepared_statement_cache_size",
    "prepared_statements",
    "prepareThreshold",
    "prepStmtCacheSize",
    "prepStmtCacheSqlLimit",
    "protocol",
    "queueLimit",
    "read_timeout",
    "reaping_frequency",
    "reconnect",
    "reconnect_attempts",
    "retry_on_timeout",
    "reWriteBatchedInserts",
    "rewriteBatchedStatements",
    "serverTimezone",
    "serverVersion",
    "single_use_connections",
    "skip_verify",
    "socket_connect_timeout",
    "socket_keepalive",
    "socket_timeout",
    "ssl_cert_reqs",
    "ssl_check_hostname",
    "sslcompression",
    "sslsni",
    "statement_cache_capacity",
    "statement_cache_mode",
    "statement_cache_size",
    "supa",
    "tcpKeepAlive",
    "timeout",
    "timezone",
    "useServerPrepStmts",
    "use_unicode",
    "visibility_timeout",
    "waitForConnections",
    "workaround",
    "write_timeout",
    "zeroDateTimeBehavior",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_may_follow_a_password() {
        for scheme in "redis+unix rediss+sentinel redlock postgres mysql etcd zookeeper".split(' ')
        {
            let url = Url::parse(&format!("{scheme}:")).unwrap();

            for name in settings_of(&url) {
                assert!(is_known_option(&UrlOption::parse(name)), "{name}");
            }
        }
    }
}
