//! Finds a user's command by `PATH` and `PATHEXT`.
//!
//! The standard library finds only `.exe` files. Given the path of a `.cmd` or `.bat` file, it
//! escapes the arguments for `cmd.exe`, and rejects those with a line break.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::windows::process::CommandExt;
use std::path::{self, Path, PathBuf};
use std::process::Command;

/// The extensions that can be started without an interpreter, in the usual order.
const STARTABLE: [&str; 4] = [".com", ".exe", ".bat", ".cmd"];

/// Returns the command for a program and its arguments.
pub fn command(words: &[OsString]) -> Command {
    let directories = env::var_os("PATH").unwrap_or_default();
    let extensions = env::var("PATHEXT").unwrap_or_else(|_| STARTABLE.join(";"));
    let found = find(Path::new(&words[0]), &directories, &extensions);
    let mut command = Command::new(found.as_deref().map_or(&*words[0], Path::as_os_str));
    match words {
        // `cmd.exe` has no escaped quotes. It removes the outer ones, and reads the rest as typed.
        [_, options @ .., line] if is_quoted_line(words) => {
            command.args(options).raw_arg(format!("\"{}\"", line.display()))
        }
        _ => command.args(&words[1..]),
    };
    command
}

/// Returns true for `cmd /c LINE`, where the line has quotes.
fn is_quoted_line(words: &[OsString]) -> bool {
    let [program, .., option, line] = words else { return false };
    Path::new(program).file_stem().is_some_and(|name| name.eq_ignore_ascii_case("cmd"))
        && option.eq_ignore_ascii_case("/c")
        && line.as_encoded_bytes().contains(&b'"')
}

/// Searches `directories`, then the working directory, for the program with one of `extensions`.
/// `cmd.exe` has the opposite order, which lets a stray file replace a system program.
fn find(program: &Path, directories: &OsStr, extensions: &str) -> Option<PathBuf> {
    let name = program.to_string_lossy().to_ascii_lowercase();
    let own = STARTABLE.iter().any(|it| name.ends_with(it)).then_some("");
    let is_startable = |it: &&str| STARTABLE.contains(&&*it.to_ascii_lowercase());
    let extensions: Vec<&str> =
        own.into_iter().chain(extensions.split(';').filter(is_startable)).collect();
    let is_bare = program.components().count() == 1;
    let directories = env::split_paths(directories).filter(|it| is_bare && it.is_absolute());
    let with_extension = |stem: PathBuf| {
        let files = extensions.iter().map(|extension| {
            let mut file = stem.clone().into_os_string();
            file.push(extension.to_ascii_lowercase());
            PathBuf::from(file)
        });
        files.into_iter().find(|file| file.is_file())
    };
    let stems = directories.map(|directory| directory.join(program));
    stems.chain(path::absolute(program).ok()).find_map(with_extension)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_program_is_found_by_the_order_of_the_directories_and_then_of_the_extensions() {
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [first, second] = [first.path(), second.path()];
        let files = ["npm", "npm.js", "npm.cmd", "a.b.cmd", "a.b.exe"].map(|it| first.join(it));
        for file in files.iter().chain([&second.join("npm.exe")]) {
            fs::write(file, "").unwrap();
        }
        let directories = env::join_paths([first, second]).unwrap();
        let found = |program: &Path| find(program, &directories, ".JS;.EXE;.CMD");

        assert_eq!(found("npm".as_ref()).unwrap(), first.join("npm.cmd"));
        assert_eq!(found("npm.exe".as_ref()).unwrap(), second.join("npm.exe"));
        assert_eq!(found("a.b".as_ref()).unwrap(), first.join("a.b.exe"));
        assert_eq!(found(&second.join("npm")).unwrap(), second.join("npm.exe"));
        assert_eq!(found(r".\npm".as_ref()), None);
    }
}
