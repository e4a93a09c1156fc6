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
#[allow(dead_code, reason = "some stores read no file")]
pub(crate) mod file;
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

/// How much of a server's certificate is verified, from least to most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verify {
    /// Any certificate is accepted.
    Nothing,
    /// It must lead to a trusted root, and may be for any host.
    Chain,
    /// It must also be for the host.
    #[default]
    All,
}
