//! The usual shell of Windows, for hints.

/// The command that runs a shell line.
pub const SHELL_PREFIX: &str = "cmd /c";

/// Shell builtins, which have no executable.
pub const BUILTINS: &[&str] = &[
    "call", "cd", "copy", "del", "dir", "echo", "erase", "exit", "for", "if", "md", "mkdir",
    "mklink", "move", "rd", "ren", "rename", "rmdir", "set", "start", "type",
];

/// The extensions of scripts that cannot be started directly, each with the command that runs them.
pub const INTERPRETERS: &[(&str, &str)] = &[
    (".js", "node"),
    (".ps1", "powershell -File"),
    (".py", "python"),
];

/// The environment variable that locates the default lock file.
pub const HOME_VARIABLE: &str = "LOCALAPPDATA";

/// Quotes a string as one argument of a command line.
pub fn quoted(arg: &str) -> String {
    let is_plain = !arg.is_empty() && !arg.contains([' ', '"', '|', '&', '<', '>', '^']);
    if is_plain {
        arg.into()
    } else {
        format!("\"{}\"", arg.replace('"', "\\\""))
    }
}
