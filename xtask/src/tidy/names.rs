//! Checks that type names are unique within each crate.
//!
//! This is one of the checks of `cargo xtask tidy`. It compares the top-level types, traits and
//! aliases outside of tests. A name may repeat in the blocking API, in the files for different
//! operating systems, and in the engines of different stores.

use super::Violation;
use super::source::Source;

/// The blocking API's types have the same names as their async counterparts.
const BLOCKING_DIR: &str = "crates/leasehold/src/blocking";

/// These directories have separate files for each operating system.
const PLATFORM_DIRS: [&str; 3] = [
    "crates/leasehold/src/runtime/",
    "crates/leasehold-cli/src/os/",
    "crates/leasehold-cli/src/keeper/",
];

/// Each directory or file in here, except for `mod.rs`, is an engine with its own names.
const ENGINES_DIR: &str = "crates/leasehold/src/engines/";

/// The name of a type, and the file and line that declare it.
struct TypeDecl<'a> {
    name: &'a str,
    path: &'a str,
    line: usize,
}

/// Reports each type whose name clashes with that of an earlier one in `sources`.
pub fn check(sources: &[Source]) -> Vec<Violation> {
    let types: Vec<TypeDecl> = sources.iter().flat_map(top_level_types).collect();
    let mut violations = Vec::new();
    for (index, later) in types.iter().enumerate() {
        let earlier = types[..index]
            .iter()
            .find(|earlier| is_clash(earlier, later));
        violations.extend(earlier.map(|earlier| {
            let message = format!("`{}` is also a type of {}", later.name, earlier.path);
            Violation::new(later.path, later.line, message, "rename one")
        }));
    }
    violations
}

fn top_level_types(source: &Source) -> impl Iterator<Item = TypeDecl<'_>> {
    source.types.iter().map(|(line, name)| TypeDecl {
        name,
        path: &source.path,
        line: *line,
    })
}

/// Returns true if a reader could confuse the two types. Two types with one name in one file are
/// `cfg` alternatives, or they would not compile.
fn is_clash(one: &TypeDecl, other: &TypeDecl) -> bool {
    let may_share_name = one.path == other.path
        || [one, other]
            .iter()
            .any(|item| item.path.starts_with(BLOCKING_DIR))
        || PLATFORM_DIRS.iter().any(|folder| {
            [one, other]
                .iter()
                .all(|item| item.path.starts_with(folder))
        });
    one.name == other.name && !may_share_name && share_scope(one.path, other.path)
}

/// Returns true if the scope of one file contains that of the other. So an engine's types are
/// compared with those of the rest of its crate, but not with those of another engine.
fn share_scope(one: &str, other: &str) -> bool {
    let one = scope_of(one);
    let other = scope_of(other);
    one.starts_with(other) || other.starts_with(one)
}

/// Returns the start of `path` within which a name must be unique: the engine's directory, the
/// engine's only file, or else the crate's `src/`. Without a `src/`, it is the file itself.
fn scope_of(path: &str) -> &str {
    let first_subdir_of = |folder: &str| {
        let end = path.strip_prefix(folder)?.find('/')?;
        Some(&path[..=folder.len() + end])
    };
    let single_file_engine = path
        .strip_prefix(ENGINES_DIR)
        .filter(|file| *file != "mod.rs")
        .map(|_| path);
    let crate_dir = || path.split_inclusive("src/").next().unwrap_or(path);
    first_subdir_of(ENGINES_DIR)
        .or(single_file_engine)
        .unwrap_or_else(crate_dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::TextFile;

    /// Checks two files, each given as path and code.
    fn lint(one: (&str, &str), other: (&str, &str)) -> Vec<String> {
        let sources =
            [one, other].map(|(path, text)| Source::parse(&TextFile::new(path, text)).unwrap());
        check(&sources).iter().map(Violation::to_string).collect()
    }

    fn is_caught(one: &str, other: &str) -> bool {
        !lint(
            (one, "struct Queue {}"),
            (other, "pub(super) enum Queue {}"),
        )
        .is_empty()
    }

    #[test]
    fn duplicate_type_name_in_crate_is_reported() {
        let other = "//! A.\n\npub(crate) type Queue<T> = Vec<T>;\n";

        assert_eq!(
            lint(
                ("crates/a/src/x.rs", "pub struct Queue;"),
                ("crates/a/src/y/z.rs", other)
            ),
            ["crates/a/src/y/z.rs:3: `Queue` is also a type of crates/a/src/x.rs; rename one"]
        );
        assert!(!is_caught("crates/a/src/x.rs", "crates/b/src/x.rs"));
    }

    #[test]
    fn test_local_and_associated_types_are_exempt() {
        for text in [
            "#[cfg(test)]\nmod tests {\n    struct Queue;\n}\n",
            "#[cfg(test)]\nstruct Queue;\n",
            "fn a() {\n    struct Queue;\n}\n",
            "impl A for B {\n    type Queue = C;\n}\n",
        ] {
            let one = ("crates/a/src/x.rs", "struct Queue;");
            assert_eq!(
                lint(one, ("crates/a/src/y.rs", text)),
                Vec::<String>::new(),
                "{text}"
            );
        }
    }

    #[test]
    fn platform_and_blocking_types_are_exempt() {
        let alternatives = "#[cfg(unix)]\nstruct Queue;\n#[cfg(windows)]\nstruct Queue;\n";

        assert!(
            lint(
                ("crates/a/src/x.rs", alternatives),
                ("crates/a/src/y.rs", "")
            )
            .is_empty()
        );
        assert!(!is_caught(
            &format!("{BLOCKING_DIR}/kinds.rs"),
            "crates/leasehold/src/client.rs"
        ));
        let system = |name: &str| format!("crates/leasehold/src/runtime/{name}.rs");
        assert!(!is_caught(&system("linux"), &system("other")));
        assert!(is_caught(
            &system("linux"),
            "crates/leasehold/src/client.rs"
        ));
    }

    #[test]
    fn stores_may_share_names_only_with_each_other() {
        let engine = |file: &str| format!("{ENGINES_DIR}{file}");

        for (one, other) in [
            ("memory.rs", "sqlite/rows.rs"),
            ("record/link.rs", "sqlite/rows.rs"),
            ("mysql/mod.rs", "postgres/mod.rs"),
        ] {
            assert!(!is_caught(&engine(one), &engine(other)), "{one} {other}");
        }
        assert!(is_caught(
            &engine("sqlite/rows.rs"),
            &engine("sqlite/wake.rs")
        ));
        for engine in [engine("memory.rs"), engine("mysql/mod.rs")] {
            assert!(
                is_caught("crates/leasehold/src/engine/mod.rs", &engine),
                "{engine}"
            );
            assert!(
                is_caught("crates/leasehold/src/engines/mod.rs", &engine),
                "{engine}"
            );
        }
    }
}
