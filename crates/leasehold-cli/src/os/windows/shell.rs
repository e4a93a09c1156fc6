//! The usual shell of Windows, for hints.

/// The command that runs a line of shell.
pub const RUN_LINE: &str = "cmd /c";

/// The shell does these itself, and there are no programs for them.
pub const BUILTINS: &[&str] =
    &["call", "cd", "copy", "del", "dir", "echo", "move", "set", "start", "type"];

/// The variable that leads to the default lock file.
pub const STATE_VARIABLE: &str = "LOCALAPPDATA";

/// Returns a text as one word of a command line.
pub fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && !word.contains([' ', '"', '|', '&', '<', '>', '^']);
    if is_plain { word.into() } else { format!("\"{}\"", word.replace('"', "\\\"")) }
}
