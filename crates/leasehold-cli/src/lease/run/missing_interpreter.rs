//! Explains why a command that exists is reported as not found.

use crate::output::stderr::printable;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Linux reads no more of a script's first line.
const MAX_FIRST_LINE_BYTES: u64 = 256;

/// Returns the cause if `program` exists, although the kernel has reported it as missing.
pub fn explain_not_found(program: &OsStr) -> Option<String> {
    let line = first_line(program)?;
    if line.starts_with("\u{7f}ELF") {
        return Some(
            "the file exists, but its dynamic loader does not: it may be built for another C library or architecture".to_owned(),
        );
    }

    let interpreter = printable(line.strip_prefix("#!")?.split_whitespace().next()?);
    let is_missing = !Path::new(&interpreter).exists();
    explain_crlf(program).or_else(|| {
        is_missing.then(|| format!("the interpreter {interpreter} in its #! line does not exist"))
    })
}

/// Returns the cause if `program` is a script whose interpreter's name ends with a carriage return.
pub fn explain_crlf(program: &OsStr) -> Option<String> {
    let line = first_line(program)?;

    (line.starts_with("#!") && line.ends_with('\r')).then(|| {
        "the script has Windows line ends (CRLF), so the carriage return is read as a part of its #! line: convert it with dos2unix".to_owned()
    })
}

/// Returns the first line of the program's file, without the line feed.
fn first_line(program: &OsStr) -> Option<String> {
    let mut start = Vec::new();
    let file = File::open(find_program(program)?).ok()?;
    file.take(MAX_FIRST_LINE_BYTES)
        .read_to_end(&mut start)
        .ok()?;

    String::from_utf8_lossy(&start)
        .split('\n')
        .next()
        .map(str::to_owned)
}

/// Returns only a regular file, since opening a pipe would block.
fn find_program(program: &OsStr) -> Option<PathBuf> {
    if program.to_string_lossy().contains(std::path::is_separator) {
        return Some(PathBuf::from(program)).filter(|path| path.is_file());
    }

    let directories = std::env::var_os("PATH")?;
    std::env::split_paths(&directories)
        .map(|dir| dir.join(program))
        .find(|path| path.is_file())
}
