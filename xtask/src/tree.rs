//! Locates the workspace, its build output and its text files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const IGNORED_DIRS: [&str; 7] = [
    "target",
    ".git",
    "node_modules",
    "proptest-regressions",
    "__pycache__",
    ".mypy_cache",
    ".ruff_cache",
];

/// A text file. Its path is relative to the workspace root, and uses `/` on every system.
#[derive(Clone, Debug)]
pub struct TextFile {
    pub path: String,
    pub text: String,
}

impl TextFile {
    pub fn new(path: impl Into<String>, text: impl Into<String>) -> TextFile {
        TextFile {
            path: path.into(),
            text: text.into(),
        }
    }

    pub fn ends_with(&self, suffix: &str) -> bool {
        self.path.ends_with(suffix)
    }
}

/// Returns the directory of the workspace's `Cargo.toml`.
pub fn root() -> PathBuf {
    // Cargo sets this when it runs a binary or a test. The compile-time path is only a fallback.
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR")
        .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from);
    manifest
        .parent()
        .expect("xtask is inside the workspace")
        .to_path_buf()
}

/// Returns Cargo's target directory.
pub fn target(root: &Path) -> PathBuf {
    root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Returns the path of the CLI's debug build.
pub fn debug_cli(root: &Path) -> PathBuf {
    target(root).join("debug/leasehold")
}

/// Returns every text file of the project, sorted by path.
///
/// # Errors
/// Fails on an I/O error.
pub fn text_files(root: &Path) -> std::io::Result<Vec<TextFile>> {
    let mut files = Vec::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        let entries = match fs::read_dir(folder) {
            // A concurrent build of a client has removed the directory.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let path = entry?.path();
            let name = path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            // Skip symlinks to directories, whose files are found at their real location.
            if IGNORED_DIRS.contains(&name.as_str()) || (path.is_symlink() && path.is_dir()) {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else if let Ok(text) = fs::read_to_string(&path) {
                files.push(TextFile::new(relative_path(root, &path), text));
            }
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

/// Returns the text files that Git tracks, without symlinks.
///
/// # Errors
/// Fails outside of a Git repository.
pub fn tracked_text_files(root: &Path) -> std::io::Result<Vec<TextFile>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z"]).current_dir(root);
    let listed = git.stderr(Stdio::inherit()).output()?;
    if !listed.status.success() {
        return Err(std::io::Error::other("`git ls-files` failed"));
    }

    let mut files = Vec::new();
    for name in String::from_utf8_lossy(&listed.stdout).split_terminator('\0') {
        let path = root.join(name);
        if !path.is_symlink()
            && let Ok(text) = fs::read_to_string(path)
        {
            files.push(TextFile::new(name, text));
        }
    }
    Ok(files)
}

fn relative_path(root: &Path, path: &Path) -> String {
    let path = path.strip_prefix(root).unwrap_or(path);
    path.components()
        .map(|part| part.as_os_str().to_string_lossy())
        .collect::<Vec<_>>()
        .join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_files_include_sources_but_not_build_output() {
        let files = text_files(&root()).unwrap();

        assert!(files.iter().any(|file| file.path == "xtask/src/tree.rs"));
        assert!(files.iter().all(|file| !file.path.starts_with("target/")));
    }
}
