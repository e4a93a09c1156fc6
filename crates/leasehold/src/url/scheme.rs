//! The kind of store that a URL names.

/// The kind of store that a URL names, with or without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Scheme {
    /// `memory:`
    Memory,
    /// `sqlite:`
    Sqlite,
    /// `redis://`, `rediss://` and `redis+unix://`
    Redis,
    /// `redis+sentinel://` and `rediss+sentinel://`
    RedisSentinel,
    /// `redis+cluster://` and `rediss+cluster://`
    RedisCluster,
    /// `redlock://` and `redlocks://`
    Redlock,
    /// `postgres://`, `postgresql://` and `postgres+tls://`
    Postgres,
    /// `mysql://`, `mariadb://` and `mysql+tls://`
    MySql,
    /// `etcd://` and `etcd+tls://`
    Etcd,
    /// `zookeeper://` and `zookeeper+tls://`
    ZooKeeper,
    /// `s3://`, `gs://` and `az://`
    Objects,
    /// `kubernetes://`
    Kubernetes,
}

impl Scheme {
    /// Looks up a name that [`canonical_name`] has returned.
    pub(super) fn from_name(name: &str) -> Option<Scheme> {
        Some(match name {
            "memory" => Scheme::Memory,
            // The simulator's model of a database.
            "simulated" if cfg!(feature = "_simulation") => Scheme::Memory,
            "sqlite" => Scheme::Sqlite,
            "redis" | "rediss" | "redis+unix" => Scheme::Redis,
            "redis+sentinel" | "rediss+sentinel" => Scheme::RedisSentinel,
            "redis+cluster" | "rediss+cluster" => Scheme::RedisCluster,
            "redlock" | "redlocks" => Scheme::Redlock,
            "postgres" | "postgresql" | "postgres+tls" => Scheme::Postgres,
            "mysql" | "mariadb" | "mysql+tls" => Scheme::MySql,
            "etcd" | "etcd+tls" => Scheme::Etcd,
            "zookeeper" | "zookeeper+tls" => Scheme::ZooKeeper,
            "s3" | "gs" | "az" => Scheme::Objects,
            "kubernetes" => Scheme::Kubernetes,
            _ => return None,
        })
    }

    /// Returns the Cargo feature that has the engine. The in-memory engine needs none.
    pub(crate) fn feature(self) -> &'static str {
        match self {
            Scheme::Memory => "",
            Scheme::Sqlite => "sqlite",
            Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster | Scheme::Redlock => {
                "redis"
            }
            Scheme::Postgres => "postgres",
            Scheme::MySql => "mysql",
            Scheme::Etcd => "etcd",
            Scheme::ZooKeeper => "zookeeper",
            Scheme::Objects => "objects",
            Scheme::Kubernetes => "kubernetes",
        }
    }

    /// Returns true for the stores that take a user and a password.
    pub fn has_password(self) -> bool {
        match self {
            Scheme::Redis | Scheme::RedisSentinel | Scheme::RedisCluster | Scheme::Redlock => true,
            Scheme::Postgres | Scheme::MySql | Scheme::Etcd | Scheme::ZooKeeper => true,
            Scheme::Memory | Scheme::Sqlite | Scheme::Objects | Scheme::Kubernetes => false,
        }
    }

    /// Returns true for one Redis server, Sentinel, Cluster and Redlock.
    pub fn is_redis(self) -> bool {
        self.feature() == "redis"
    }
}

/// Returns Leasehold's spelling of a scheme that another client uses.
pub(super) fn canonical_name(scheme: &str) -> String {
    let scheme = scheme.to_ascii_lowercase();
    let (store, kind) = scheme.split_once('+').unwrap_or((&scheme, ""));
    let store = match store {
        "valkey" => "redis",
        "valkeys" => "rediss",
        "zk" => "zookeeper",
        "mysql2" => "mysql",
        "pgsql" | "postgis" | "psql" => "postgres",
        "s3a" => "s3",
        "gcs" => "gs",
        "azure" => "az",
        "k8s" => "kubernetes",
        store => store,
    };

    match (store, kind) {
        ("redis", "socket") | ("unix", "") => "redis+unix".to_owned(),
        (_, "") => store.to_owned(),
        ("postgres" | "postgresql", "tls") => "postgres+tls".to_owned(),
        ("mysql" | "mariadb", "tls") => "mysql+tls".to_owned(),
        ("redis", "ssl" | "tls") => "rediss".to_owned(),
        // Some frameworks name the driver, as in `postgresql+asyncpg`.
        ("postgres" | "postgresql" | "mysql" | "mariadb", _) => store.to_owned(),
        _ => format!("{store}+{kind}"),
    }
}
