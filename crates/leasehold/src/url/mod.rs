//! Store URLs: cleaning, parsing, redaction, credentials and the identity of a store.

mod clean;
mod comment;
mod credentials;
mod driver_options;
mod dsn;
mod identity;
pub(crate) mod ignored_settings;
pub(crate) mod known;
pub(crate) mod libpq_tls;
pub(crate) mod opt_out;
mod parse;
mod redact;
mod scheme;
pub(crate) mod settings;
mod unknown_options;

pub use clean::{clean_url, url_warnings};
pub(crate) use comment::with_comment_hint;
pub use credentials::Credentials;
pub(crate) use credentials::{CredentialSource, Provider};
pub use parse::Url;
#[cfg(feature = "sqlite")]
pub(crate) use parse::from_drive;
pub(crate) use parse::is_same_option;
#[allow(unused_imports, reason = "a build without engines has no options")]
pub(crate) use redact::{invalid_option, unknown_option, with_options};
pub use scheme::Scheme;
