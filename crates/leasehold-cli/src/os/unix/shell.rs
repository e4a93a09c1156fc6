//! The usual shell of Unix, for hints.

pub use leasehold::internal::text::quoted;

/// The command that runs a shell line.
pub const SHELL_PREFIX: &str = "sh -c";

/// Shell builtins, for which most systems have no executable.
pub const BUILTINS: &[&str] = &["cd", "eval", "exec", "export", "source", "ulimit", "umask"];

/// Empty, since a script names its interpreter itself.
pub const INTERPRETERS: &[(&str, &str)] = &[];

/// The environment variable that locates the default lock file.
pub const HOME_VARIABLE: &str = "HOME";
