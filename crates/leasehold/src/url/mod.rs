//! Store URLs: parsing, redaction, credentials and the identity of a store.
//!
//! [`Url::parse`] turns each accepted form of connection string into a [`Url`]. Everything else
//! reads the parts of that struct.

mod comment;
mod credentials;
mod driver_options;
mod dsn;
mod identity;
mod ignored_options;
pub(crate) mod ignored_settings;
mod known;
pub(crate) mod libpq_tls;
mod mistakes;
pub(crate) mod opt_out;
mod parse;
mod parts;
mod redact;
mod scheme;
pub(crate) mod settings;
mod split;
#[cfg(test)]
mod tests;

pub(crate) use comment::with_comment_hint;
pub use credentials::Credentials;
pub(crate) use credentials::{CredentialSource, Provider};
pub use parts::Url;
pub(crate) use parts::UrlOption;
#[cfg(feature = "sqlite")]
pub(crate) use parts::from_drive;
#[cfg(feature = "mysql")]
pub(crate) use redact::unknown_option;
pub use scheme::Scheme;
