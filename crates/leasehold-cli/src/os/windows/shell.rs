//! The usual shell of Windows, for hints.

/// The command that runs a line of shell.
pub const RUN_LINE: &str = "cmd /c";

/// The shell does these itself, and there are no programs for them.
pub const BUILTINS: &[&str] = &[
    "call", "cd", "copy", "del", "dir", "echo", "erase", "exit", "for", "if", "md", "mkdir",
    "mklink", "move", "rd", "ren", "rename", "rmdir", "set", "start", "type",
];

/// The extensions of scripts that cannot be started directly, each with the command that runs them.
pub const INTERPRETERS: &[(&str, &str)] =
    &[(".js", "node"), (".ps1", "powershell -File"), (".py", "python")];

/// The variable that leads to the default lock file.
pub const STATE_VARIABLE: &str = "LOCALAPPDATA";

/// Returns a text as one word of a command line.
pub fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && !word.contains([' ', '"', '|', '&', '<', '>', '^']);
    if is_plain { word.into() } else { format!("\"{}\"", word.replace('"', "\\\"")) }
}
