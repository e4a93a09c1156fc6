//! Checks the dependencies in each crate's `Cargo.toml`.
//!
//! This check of `cargo xtask tidy` keeps the crates in their layers. It reads a manifest line by
//! line, without a TOML parser, and ignores crates that have no entry in `RULES`.

use super::Violation;
use crate::tree::TextFile;

/// Each crate's directory and allowed non-test dependencies. `*` allows all third-party crates.
const RULES: [(&str, &[&str]); 7] = [
    ("crates/leasehold-core", &[]),
    ("crates/leasehold-wire", &["leasehold-core"]),
    (
        "crates/leasehold",
        &["leasehold-core", "leasehold-wire", "*"],
    ),
    ("crates/leasehold-cli", &["leasehold", "*"]),
    ("crates/leasehold-bench", &BENCH_DEPENDENCIES),
    (
        "crates/leasehold-sim",
        &["leasehold", "leasehold-core", "leasehold-wire", "*"],
    ),
    (
        "xtask",
        &[
            "leasehold-testkit",
            "clap",
            "proc-macro2",
            "rustix",
            "serde_json",
            "syn",
            "tempfile",
        ],
    ),
];

/// The libraries that the benchmarks compare, and those that run them and draw charts.
const BENCH_DEPENDENCIES: [&str; 15] = [
    "leasehold",
    "leasehold-testkit",
    "clap",
    "mysql_async",
    "plotters",
    "prost",
    "redis",
    "rustix",
    "serde",
    "serde_json",
    "tempfile",
    "tokio",
    "tokio-postgres",
    "tonic",
    "tonic-prost",
];

pub fn check(file: &TextFile) -> Vec<Violation> {
    let folder = file.path.strip_suffix("/Cargo.toml");
    let Some((_, allowed)) = RULES.iter().find(|(known, _)| Some(*known) == folder) else {
        return Vec::new();
    };
    let mut violations = Vec::new();
    for (line, name) in dependencies(&file.text) {
        let is_third_party = allowed.contains(&"*") && !name.starts_with("leasehold");
        if !is_third_party && !allowed.contains(&name) {
            let message = format!("this crate may not depend on `{name}`");
            let fix = "see the allowed dependencies in xtask/src/tidy/manifests.rs";
            violations.push(Violation::new(&file.path, line, message, fix));
        }
    }
    violations
}

/// Returns a crate's non-test dependencies, each with its line number.
fn dependencies(manifest: &str) -> Vec<(usize, &str)> {
    let mut section = "";
    let mut found = Vec::new();
    for (number, line) in (1..).zip(manifest.lines().map(str::trim)) {
        if let Some(header) = line.strip_prefix('[') {
            section = header.trim_end_matches(']');
            // A dependency can also have a section of its own, such as `[dependencies.tokio]`.
            let own_section = section
                .rsplit_once('.')
                .filter(|(kind, _)| is_shipped(kind));
            found.extend(own_section.map(|(_, name)| (number, name)));
        } else if is_shipped(section) && !line.starts_with('#') && line.contains('=') {
            let mut words = line.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_'));
            found.extend(words.next().map(|name| (number, name)));
        }
    }
    found
}

/// Returns true for a section that lists a crate's normal or build dependencies, for any target.
fn is_shipped(section: &str) -> bool {
    let last = section.rsplit('.').next().unwrap_or_default();
    matches!(last, "dependencies" | "build-dependencies") && !section.starts_with("workspace")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lint(path: &str, text: &str) -> Vec<String> {
        check(&TextFile::new(path, text))
            .into_iter()
            .map(|violation| format!("{}: {}", violation.line, violation.message))
            .collect()
    }

    #[test]
    fn core_may_have_no_dependencies() {
        let text = "[package]\nname = \"leasehold-core\"\n\n[dependencies]\nserde = \"1\"\n";

        assert_eq!(
            lint("crates/leasehold-core/Cargo.toml", text),
            ["5: this crate may not depend on `serde`"]
        );
        assert!(
            lint(
                "crates/leasehold-core/Cargo.toml",
                "[dev-dependencies]\nproptest.workspace = true\n"
            )
            .is_empty()
        );
    }

    #[test]
    fn cli_may_not_depend_on_core() {
        let text = "[dependencies]\nleasehold.workspace = true\nleasehold-core.workspace = true\nclap.workspace = true\n";

        assert_eq!(
            lint("crates/leasehold-cli/Cargo.toml", text),
            ["3: this crate may not depend on `leasehold-core`"]
        );
    }

    #[test]
    fn benchmark_may_not_depend_on_wire() {
        let text = "[dependencies]\nleasehold = { path = \"../leasehold\" }\nleasehold-wire.workspace = true\nplotters = \"0.3\"\n";

        assert_eq!(
            lint("crates/leasehold-bench/Cargo.toml", text),
            ["3: this crate may not depend on `leasehold-wire`"]
        );
    }

    #[test]
    fn table_and_platform_dependencies_are_checked() {
        assert_eq!(
            lint(
                "crates/leasehold-wire/Cargo.toml",
                "[dependencies.redis]\nversion = \"1\"\n"
            )
            .len(),
            1
        );
        assert_eq!(
            lint(
                "crates/leasehold-wire/Cargo.toml",
                "[target.'cfg(unix)'.dependencies]\nlibc = \"1\"\n"
            )
            .len(),
            1
        );
    }
}
