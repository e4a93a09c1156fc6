//! Network code that several stores share: TCP, TLS and HTTP.

pub(crate) mod dial;
pub(crate) mod file;
pub(crate) mod hosts;
#[cfg(any(feature = "kubernetes", feature = "objects"))]
pub(crate) mod http;
#[cfg(any(feature = "kubernetes", feature = "objects", feature = "tls"))]
pub(crate) mod tls;

/// How much of a server's certificate is verified, from least to most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verify {
    /// Any certificate is accepted.
    Nothing,
    /// It must chain to a trusted root, and may be for any host.
    Chain,
    /// It must also match the host name.
    #[default]
    All,
}
