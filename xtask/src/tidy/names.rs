//! Checks that type names are unique within each crate.

use super::Violation;
use super::source::Source;

/// The blocking API's types have the same names as their async counterparts.
const TWINS: &str = "crates/leasehold/src/blocking";

/// These directories have separate files for each operating system.
const PLATFORMS: [&str; 3] = [
    "crates/leasehold/src/world/",
    "crates/leasehold-cli/src/os/",
    "crates/leasehold-cli/src/keeper/",
];

const ENGINES: &str = "crates/leasehold/src/engines/";

struct Type<'a> {
    name: &'a str,
    path: &'a str,
    line: usize,
}

pub fn check(sources: &[Source]) -> Vec<Violation> {
    let types: Vec<Type> = sources.iter().flat_map(types).collect();
    let mut found = Vec::new();
    for (at, later) in types.iter().enumerate() {
        let earlier = types[..at].iter().find(|earlier| mixed_up(earlier, later));
        found.extend(earlier.map(|earlier| {
            let what = format!("`{}` is also a type of {}", later.name, earlier.path);
            Violation::new(later.path, later.line, what, "rename one")
        }));
    }
    found
}

fn types(source: &Source) -> impl Iterator<Item = Type<'_>> {
    source.types.iter().map(|(line, name)| Type { name, path: &source.path, line: *line })
}

/// Returns true if a reader could confuse the two types. Two types with one name in one file are
/// `cfg` alternatives, or they would not compile.
fn mixed_up(one: &Type, other: &Type) -> bool {
    let exempt = one.path == other.path
        || [one, other].iter().any(|named| named.path.starts_with(TWINS))
        || PLATFORMS.iter().any(|folder| [one, other].iter().all(|it| it.path.starts_with(folder)));
    one.name == other.name && !exempt && sees(one.path, other.path)
}

/// Returns true if both files are in the same crate, and do not belong to different stores.
fn sees(one: &str, other: &str) -> bool {
    let (one, other) = (name_space(one), name_space(other));
    one.starts_with(other) || other.starts_with(one)
}

/// Returns the path within which a name must be unique: that of a store, or of a crate.
fn name_space(path: &str) -> &str {
    let below = |folder: &str| {
        let end = path.strip_prefix(folder)?.find('/')?;
        Some(&path[..=folder.len() + end])
    };
    let single = path.strip_prefix(ENGINES).filter(|file| *file != "mod.rs").map(|_| path);
    let whole = || path.split_inclusive("src/").next().unwrap_or(path);
    below(ENGINES).or(single).unwrap_or_else(whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::TextFile;

    /// Checks two files, each given as path and code.
    fn found(one: (&str, &str), other: (&str, &str)) -> Vec<String> {
        let sources =
            [one, other].map(|(path, text)| Source::read(&TextFile::new(path, text)).unwrap());
        check(&sources).iter().map(Violation::to_string).collect()
    }

    fn is_caught(one: &str, other: &str) -> bool {
        !found((one, "struct Queue {}"), (other, "pub(super) enum Queue {}")).is_empty()
    }

    #[test]
    fn two_types_of_one_crate_with_the_same_name_are_caught() {
        let other = "//! A.\n\npub(crate) type Queue<T> = Vec<T>;\n";

        assert_eq!(
            found(("crates/a/src/x.rs", "pub struct Queue;"), ("crates/a/src/y/z.rs", other)),
            ["crates/a/src/y/z.rs:3: `Queue` is also a type of crates/a/src/x.rs; rename one"]
        );
        assert!(!is_caught("crates/a/src/x.rs", "crates/b/src/x.rs"));
    }

    #[test]
    fn types_of_tests_of_functions_and_of_traits_may_share_a_name() {
        for text in [
            "#[cfg(test)]\nmod tests {\n    struct Queue;\n}\n",
            "#[cfg(test)]\nstruct Queue;\n",
            "fn a() {\n    struct Queue;\n}\n",
            "impl A for B {\n    type Queue = C;\n}\n",
        ] {
            let one = ("crates/a/src/x.rs", "struct Queue;");
            assert_eq!(found(one, ("crates/a/src/y.rs", text)), Vec::<String>::new(), "{text}");
        }
    }

    #[test]
    fn alternatives_and_blocking_twins_share_a_name() {
        let alternatives = "#[cfg(unix)]\nstruct Queue;\n#[cfg(windows)]\nstruct Queue;\n";

        assert!(found(("crates/a/src/x.rs", alternatives), ("crates/a/src/y.rs", "")).is_empty());
        assert!(!is_caught(&format!("{TWINS}/kinds.rs"), "crates/leasehold/src/client.rs"));
        let system = |name: &str| format!("crates/leasehold/src/world/{name}.rs");
        assert!(!is_caught(&system("linux"), &system("other")));
        assert!(is_caught(&system("linux"), "crates/leasehold/src/client.rs"));
    }

    #[test]
    fn two_stores_may_share_a_name_but_not_with_what_they_see() {
        let engine = |file: &str| format!("{ENGINES}{file}");

        for (one, other) in [
            ("memory.rs", "sqlite/rows.rs"),
            ("record/link.rs", "sqlite/rows.rs"),
            ("mysql/mod.rs", "postgres/mod.rs"),
        ] {
            assert!(!is_caught(&engine(one), &engine(other)), "{one} {other}");
        }
        assert!(is_caught(&engine("sqlite/rows.rs"), &engine("sqlite/wake.rs")));
        for engine in [engine("memory.rs"), engine("mysql/mod.rs")] {
            assert!(is_caught("crates/leasehold/src/engine/mod.rs", &engine), "{engine}");
            assert!(is_caught("crates/leasehold/src/engines/mod.rs", &engine), "{engine}");
        }
    }
}
