//! Checks the text and the name of every file.

use super::Violation;
use crate::tree::TextFile;

/// Markers of unfinished work. They are split so that this file does not report itself.
const WIP_MARKERS: [&str; 3] = [
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("X", "XX"),
];

/// Paths and registries that are only valid on the machine where they were written.
const MACHINE_SPECIFIC: [&str; 8] = [
    concat!("/wo", "rk/"),
    concat!("/ro", "ot/"),
    concat!("/home", "/user"),
    concat!("static.crates", ".io"),
    concat!("index.crates", ".io"),
    concat!("registry.npm", "js"),
    concat!("pypi", ".org"),
    concat!("replace-", "with ="),
];

pub fn check(file: &TextFile) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut report = |line: usize, message: &str, fix: &str| {
        violations.push(Violation::new(&file.path, line, message, fix));
    };
    let is_code = [".rs", ".lua", ".sql", ".toml", ".sh", ".ci/run"]
        .iter()
        .any(|suffix| file.ends_with(suffix));
    if !file.ends_with("Cargo.lock") {
        for (number, line) in (1..).zip(file.text.lines()) {
            for text in MACHINE_SPECIFIC.iter().filter(|text| line.contains(*text)) {
                report(
                    number,
                    &format!("`{text}` is specific to one machine"),
                    "remove it",
                );
            }
            if line.starts_with("<<<<<<< ") || line.starts_with(">>>>>>> ") {
                report(number, "a conflict marker", "finish the merge");
            }
            let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
            if let Some(word) = words.find(|word| is_code && WIP_MARKERS.contains(word)) {
                report(
                    number,
                    &format!("`{word}`"),
                    "do it, or list it in the roadmap",
                );
            }
        }
    }
    let first = file.text.lines().next().unwrap_or_default();
    if file.ends_with(".rs")
        && !(first.starts_with("//! ") && first.ends_with(['.', ':', '?', '…']))
    {
        report(
            1,
            "no first sentence",
            "begin with one `//!` sentence on the file's purpose",
        );
    }
    let is_core_root = file.path == "crates/leasehold-core/src/lib.rs";
    if is_core_root {
        for attribute in ["#![no_std]", "#![forbid(unsafe_code)]"] {
            if !file.text.contains(attribute) {
                report(1, &format!("no `{attribute}`"), "put it back");
            }
        }
    }
    violations
}

/// Reports each `foo.rs` under `src/` that has a sibling directory `foo/`.
pub fn check_module_files(files: &[TextFile]) -> impl Iterator<Item = Violation> {
    files
        .iter()
        .filter(|file| file.path.contains("/src/"))
        .filter_map(|file| {
            let folder = format!("{}/", file.path.strip_suffix(".rs")?);
            let has_folder = files.iter().any(|other| other.path.starts_with(&folder));
            let fix = format!("move it to {folder}mod.rs");
            has_folder.then(|| Violation::new(&file.path, 1, "a module beside its folder", fix))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(path: &str, text: &str) -> usize {
        check(&TextFile::new(path, text)).len()
    }

    #[test]
    fn markers_and_machine_paths_are_reported() {
        for text in MACHINE_SPECIFIC
            .iter()
            .chain(&WIP_MARKERS)
            .chain(&["<<<<<<< HEAD"])
        {
            assert_eq!(count("a.lua", text), 1, "{text}");
        }
        assert_eq!(count("a.lua", "-- a mastodont\n=======\n"), 0);
    }

    #[test]
    fn rust_file_must_start_with_doc_sentence() {
        for text in [
            "use std::fmt;\n",
            "//! no stop\n",
            "",
            "//!\n//! Late.\n",
            "// Plain.\n",
        ] {
            assert_eq!(count("a.rs", text), 1, "{text:?}");
        }
        assert_eq!(count("a.rs", "//! What it is for.\n"), 0);
    }

    #[test]
    fn module_with_directory_must_be_mod_rs() {
        let files =
            ["x/src/a.rs", "x/src/a/b.rs", "x/src/ab.rs"].map(|path| TextFile::new(path, ""));

        assert_eq!(
            check_module_files(&files)
                .map(|violation| violation.path)
                .collect::<Vec<_>>(),
            ["x/src/a.rs"]
        );
    }
}
