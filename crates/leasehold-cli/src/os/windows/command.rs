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
const EXECUTABLE_EXTS: [&str; 4] = [".com", ".exe", ".bat", ".cmd"];

/// Returns the command for a program and its arguments.
pub fn build_command(argv: &[OsString]) -> Command {
    let directories = env::var_os("PATH").unwrap_or_default();
    let extensions = env::var("PATHEXT").unwrap_or_else(|_| EXECUTABLE_EXTS.join(";"));
    let found = find_executable(Path::new(&argv[0]), &directories, &extensions);

    let mut command = Command::new(found.as_deref().map_or(&*argv[0], Path::as_os_str));
    match argv {
        // The standard library would escape the quotes in the line, which `cmd.exe` does not
        // understand. It removes the outer quotes and reads the rest as typed, so only add those.
        [_, options @ .., line] if is_quoted_line(argv) => command
            .args(options)
            .raw_arg(format!("\"{}\"", line.display())),
        _ => command.args(&argv[1..]),
    };
    command
}

/// Returns true if the command is a Microsoft Store app, whose children do not join its job.
pub fn is_store_app(command: &Command) -> bool {
    let mut folders = Path::new(command.get_program())
        .parent()
        .into_iter()
        .flatten();
    folders.any(|folder| folder.eq_ignore_ascii_case("WindowsApps"))
}

/// Returns true for `cmd /c LINE`, where the line has quotes.
fn is_quoted_line(argv: &[OsString]) -> bool {
    let [program, .., option, line] = argv else {
        return false;
    };

    Path::new(program)
        .file_stem()
        .is_some_and(|name| name.eq_ignore_ascii_case("cmd"))
        && option.eq_ignore_ascii_case("/c")
        && line.as_encoded_bytes().contains(&b'"')
}

/// Searches `directories`, then the working directory, for the program with one of `extensions`.
/// `cmd.exe` has the opposite order, which lets a stray file replace a system program.
fn find_executable(program: &Path, directories: &OsStr, extensions: &str) -> Option<PathBuf> {
    let name = program.to_string_lossy().to_ascii_lowercase();
    // A name that already has an extension is first tried as it is.
    let as_given = EXECUTABLE_EXTS
        .iter()
        .any(|ext| name.ends_with(ext))
        .then_some("");
    let is_executable = |ext: &&str| EXECUTABLE_EXTS.contains(&&*ext.to_ascii_lowercase());
    let extensions: Vec<&str> = as_given
        .into_iter()
        .chain(extensions.split(';').filter(is_executable))
        .collect();

    let is_bare = program.components().count() == 1;
    let directories = env::split_paths(directories).filter(|dir| is_bare && dir.is_absolute());
    let with_extension = |stem: PathBuf| {
        let files = extensions.iter().map(|extension| {
            let mut file = stem.clone().into_os_string();
            file.push(extension.to_ascii_lowercase());
            PathBuf::from(file)
        });
        files.into_iter().find(|file| file.is_file())
    };

    let stems = directories.map(|directory| directory.join(program));
    stems
        .chain(path::absolute(program).ok())
        .find_map(with_extension)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_program_under_windows_apps_is_store_app() {
        let is_app = |program| is_store_app(&Command::new(program));

        assert!(is_app(
            r"C:\Users\a\AppData\Local\Microsoft\WindowsApps\python.exe"
        ));
        assert!(is_app(
            r"c:\program files\windowsapps\Python_3.12\python.exe"
        ));
        assert!(!is_app(r"C:\Python312\python.exe"));
        assert!(!is_app(r"C:\MyWindowsApps\WindowsApps"));
    }

    #[test]
    fn search_order_is_directories_then_extensions() {
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [first, second] = [first.path(), second.path()];
        let files = ["npm", "npm.js", "npm.cmd", "a.b.cmd", "a.b.exe"].map(|name| first.join(name));
        for file in files.iter().chain([&second.join("npm.exe")]) {
            fs::write(file, "").unwrap();
        }
        let directories = env::join_paths([first, second]).unwrap();
        let found = |program: &Path| find_executable(program, &directories, ".JS;.EXE;.CMD");

        assert_eq!(found("npm".as_ref()).unwrap(), first.join("npm.cmd"));
        assert_eq!(found("npm.exe".as_ref()).unwrap(), second.join("npm.exe"));
        assert_eq!(found("a.b".as_ref()).unwrap(), first.join("a.b.exe"));
        assert_eq!(found(&second.join("npm")).unwrap(), second.join("npm.exe"));
        assert_eq!(found(r".\npm".as_ref()), None);
    }
}
