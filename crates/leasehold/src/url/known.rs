//! The names of the options that a URL may have.

use super::opt_out::{TLS_MODE_OPTIONS, is_verify_option};
use super::parse::{LOGIN_OPTIONS, is_same_option};
use super::scheme::Scheme;

/// True if some store that takes a password reads or ignores an option of this name. Any other name
/// after a password may be the rest of that password.
pub(crate) fn is_known_option(name: &str) -> bool {
    let mut known = STORE_OPTIONS
        .iter()
        .chain(REDIS_OPTIONS)
        .chain(POSTGRES_TUNING)
        .chain(MYSQL_TUNING)
        .chain(FOREIGN_OPTIONS)
        .chain(&LOGIN_OPTIONS);
    known.any(|known| is_same_option(known, name)) || is_verify_option(name)
}

/// True for an option that only tunes a connection to a SQL database.
pub(super) fn is_tuning_option(name: &str) -> bool {
    let mut tuning = POSTGRES_TUNING.iter().chain(MYSQL_TUNING);
    tuning.any(|known| is_same_option(known, name))
}

/// Returns the options that this store reads, and those that would matter to any store.
///
/// An option that is missing here may be dropped with only a warning. So each store has an arm,
/// and a new store does not compile without one.
#[deny(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]
pub(super) fn options_of(scheme: Scheme) -> impl Iterator<Item = &'static str> {
    let own: &[&str] = match scheme {
        Scheme::Postgres => POSTGRES_TUNING,
        Scheme::MySql => MYSQL_TUNING,
        Scheme::Objects => &["account", "credentials", "endpoint", "profile", "region"],
        Scheme::Kubernetes => &["context", "in_cluster", "kubeconfig", "lease_names"],
        Scheme::Sqlite => &["fs"],
        Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster | Scheme::Redlock => {
            REDIS_OPTIONS
        }
        Scheme::Memory | Scheme::Etcd | Scheme::ZooKeeper => &[],
    };
    let shared = STORE_OPTIONS
        .iter()
        .chain(&LOGIN_OPTIONS)
        .chain(&TLS_MODE_OPTIONS);
    own.iter().chain(shared).copied()
}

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

/// The options whose names, and near misses, mean nothing to the other stores.
const REDIS_OPTIONS: &[&str] = &["replicas"];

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
/// locks. No engine has ever had an option of such a name, except for PostgreSQL's
/// `connect_timeout`. [`is_same_option`] matches their other spellings.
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
