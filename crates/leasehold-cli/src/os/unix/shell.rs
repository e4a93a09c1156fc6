//! The usual shell of Unix, for hints.

pub use leasehold::diagnose::text::quoted;

/// The command that runs a line of shell.
pub const RUN_LINE: &str = "sh -c";

/// A shell does these itself, and most systems have no programs for them.
pub const BUILTINS: &[&str] = &["cd", "eval", "exec", "export", "source", "ulimit", "umask"];

/// Empty, since a script names its interpreter itself.
pub const INTERPRETERS: &[(&str, &str)] = &[];

/// The variable that leads to the default lock file.
pub const STATE_VARIABLE: &str = "HOME";
