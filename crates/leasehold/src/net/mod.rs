//! Network code that several stores share: TCP, TLS and HTTP.

#[cfg(any(
    feature = "redis",
    feature = "postgres",
    feature = "mysql",
    feature = "etcd",
    feature = "kubernetes",
    feature = "objects",
    feature = "zookeeper"
))]
#[allow(dead_code, reason = "each store uses a part")]
pub(crate) mod dial;
#[cfg(any(feature = "kubernetes", feature = "objects"))]
#[cfg_attr(
    not(all(feature = "kubernetes", feature = "objects")),
    allow(dead_code, reason = "each store uses a part")
)]
pub(crate) mod http;
#[cfg(any(feature = "kubernetes", feature = "objects", feature = "tls"))]
#[cfg_attr(
    not(all(
        feature = "mysql",
        feature = "objects",
        feature = "postgres",
        feature = "redis",
        feature = "tls"
    )),
    allow(dead_code, reason = "each store uses a part")
)]
pub(crate) mod tls;
