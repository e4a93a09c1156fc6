//! Checks the dependencies in each crate's `Cargo.toml`.

use super::Violation;
use crate::tree::TextFile;

/// Each crate's directory and allowed non-test dependencies. `*` allows all third-party crates.
const RULES: [(&str, &[&str]); 7] = [
    ("crates/leasehold-core", &[]),
    ("crates/leasehold-wire", &["leasehold-core"]),
    ("crates/leasehold", &["leasehold-core", "leasehold-wire", "*"]),
    ("crates/leasehold-cli", &["leasehold", "*"]),
    ("crates/leasehold-bench", &BENCH),
    ("crates/leasehold-sim", &["leasehold", "leasehold-core", "*"]),
    (
        "xtask",
        &["leasehold-testkit", "clap", "proc-macro2", "rustix", "serde_json", "syn", "tempfile"],
    ),
];

/// The libraries that the benchmarks compare, and those that run them, count and draw charts.
const BENCH: [&str; 17] = [
    "leasehold",
    "leasehold-testkit",
    "clap",
    "metrics-exporter-prometheus",
    "mysql_async",
    "plotters",
    "prost",
    "redis",
    "rslock",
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
    let mut found = Vec::new();
    for (line, name) in dependencies(&file.text) {
        let is_free = allowed.contains(&"*") && !name.starts_with("leasehold");
        if !is_free && !allowed.contains(&name) {
            let what = format!("this crate may not depend on `{name}`");
            let fix = "see the allowed dependencies in ARCHITECTURE.md";
            found.push(Violation::new(&file.path, line, what, fix));
        }
    }
    found
}

/// Returns a crate's non-test dependencies, each with its line number.
fn dependencies(manifest: &str) -> Vec<(usize, &str)> {
    let (mut section, mut found) = ("", Vec::new());
    for (number, line) in (1..).zip(manifest.lines().map(str::trim)) {
        if let Some(header) = line.strip_prefix('[') {
            section = header.trim_end_matches(']');
            let own_section = section.rsplit_once('.').filter(|(kind, _)| ships(kind));
            found.extend(own_section.map(|(_, name)| (number, name)));
        } else if ships(section) && !line.starts_with('#') && line.contains('=') {
            let mut words = line.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_'));
            found.extend(words.next().map(|name| (number, name)));
        }
    }
    found
}

fn ships(section: &str) -> bool {
    let last = section.rsplit('.').next().unwrap_or_default();
    matches!(last, "dependencies" | "build-dependencies") && !section.starts_with("workspace")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str, text: &str) -> Vec<String> {
        check(&TextFile::new(path, text))
            .into_iter()
            .map(|violation| format!("{}: {}", violation.line, violation.what))
            .collect()
    }

    #[test]
    fn the_core_depends_on_nothing() {
        let text = "[package]\nname = \"leasehold-core\"\n\n[dependencies]\nserde = \"1\"\n";

        assert_eq!(
            found("crates/leasehold-core/Cargo.toml", text),
            ["5: this crate may not depend on `serde`"]
        );
        assert!(
            found(
                "crates/leasehold-core/Cargo.toml",
                "[dev-dependencies]\nproptest.workspace = true\n"
            )
            .is_empty()
        );
    }

    #[test]
    fn the_program_knows_the_library_alone() {
        let text = "[dependencies]\nleasehold.workspace = true\nleasehold-core.workspace = true\nclap.workspace = true\n";

        assert_eq!(
            found("crates/leasehold-cli/Cargo.toml", text),
            ["3: this crate may not depend on `leasehold-core`"]
        );
    }

    #[test]
    fn the_benchmark_knows_the_library_from_outside() {
        let text = "[dependencies]\nleasehold = { path = \"../leasehold\" }\nleasehold-wire.workspace = true\nrslock = \"0.10\"\n";

        assert_eq!(
            found("crates/leasehold-bench/Cargo.toml", text),
            ["3: this crate may not depend on `leasehold-wire`"]
        );
    }

    #[test]
    fn a_dependency_in_a_section_of_its_own_or_of_a_platform_is_seen() {
        assert_eq!(
            found("crates/leasehold-wire/Cargo.toml", "[dependencies.redis]\nversion = \"1\"\n")
                .len(),
            1
        );
        assert_eq!(
            found(
                "crates/leasehold-wire/Cargo.toml",
                "[target.'cfg(unix)'.dependencies]\nlibc = \"1\"\n"
            )
            .len(),
            1
        );
    }
}
