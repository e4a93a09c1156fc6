//! Recognises the servers that speak PostgreSQL's protocol, but on which locks are unsafe or fail.

use std::fmt;

pub(super) struct UnsupportedProduct {
    pub(super) name: &'static str,
    pub(super) reason: &'static str,
}

impl fmt::Display for UnsupportedProduct {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is not supported: {}", self.name, self.reason)
    }
}

/// `version` is the server's `version()`.
pub(super) fn unsupported_product(version: &str) -> Option<UnsupportedProduct> {
    if version.starts_with("CockroachDB") {
        return Some(UnsupportedProduct {
            name: "CockroachDB",
            reason: "it lacks the notifications that locks use to wake their waiters",
        });
    }
    if short_version(version).contains("-YB-") {
        return Some(UnsupportedProduct {
            name: "YugabyteDB",
            reason: "its connections cache sequence values, so tokens can fall, and a fence can accept a stale holder",
        });
    }
    None
}

/// Returns the product and its version, without the platform and the compiler.
pub(super) fn short_version(version: &str) -> &str {
    let end = [" on ", " (", ","]
        .iter()
        .filter_map(|separator| version.find(separator))
        .min();
    &version[..end.unwrap_or(version.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_products_own_version_texts_are_unsupported() {
        for (version, name) in [
            (
                "CockroachDB CCL v24.1.0 (x86_64-pc-linux-gnu, built 2024/05/15)",
                Some("CockroachDB"),
            ),
            (
                "PostgreSQL 15.12-YB-2025.1.0.0-b0 on x86_64-pc-linux-gnu, compiled by clang",
                Some("YugabyteDB"),
            ),
            (
                "PostgreSQL 15.18 (Debian 15.18-0+deb12u1) on x86_64-pc-linux-gnu",
                None,
            ),
            ("PostgreSQL 16.4 on aarch64, compiled by gcc-YB-12", None),
            ("", None),
        ] {
            let product = unsupported_product(version);

            assert_eq!(product.map(|product| product.name), name, "{version}");
        }
    }
}
