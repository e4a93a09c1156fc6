//! Replaces the version wherever it means this release, and not an earlier one or a dependency.

use super::workspace_field;
use crate::tree::TextFile;
use std::io;

/// The end of a path, and a text in such files in which `{}` stands for the version.
const PLACES: [(&str, &str); 16] = [
    ("Cargo.toml", "[workspace.package]\nversion = \"{}\""),
    ("Cargo.toml", "/leasehold\", version = \"{}\""),
    ("Cargo.toml", "/leasehold-core\", version = \"{}\""),
    ("Cargo.toml", "/leasehold-wire\", version = \"{}\""),
    // A package from a registry has its `source` between these lines.
    ("Cargo.lock", "version = \"{}\"\ndependencies"),
    ("go.mod", "/leasehold/clients/go v{}"),
    ("java/pom.xml", "\n  <version>{}<"),
    ("pom.xml", "</artifactId>\n    <version>{}<"),
    ("node/package.json", "\"version\": \"{}\""),
    ("node/package-lock.json", "\n  \"version\": \"{}\""),
    (
        "node/package-lock.json",
        "\"leasehold-lock\",\n      \"version\": \"{}\"",
    ),
    ("node/src/session.ts", "leasehold-lock@{}"),
    ("python/pyproject.toml", "\nversion = \"{}\""),
    (".md", "</artifactId>\n  <version>{}<"),
    (".md", "\"dev.leasehold:leasehold:{}\""),
    ("protocol.md", "\"agent\":\"{}\""),
];

/// Accepts a version that Cargo, Go, Maven, npm and pip all understand.
pub(super) fn parse(version: &str) -> Result<String, String> {
    if Version::parse(version).is_none() {
        return Err("expected a version such as 1.2.0 or 1.2.0-rc.1".into());
    }
    Ok(version.into())
}

pub(super) fn is_candidate(version: &str) -> bool {
    version.contains("-rc.")
}

/// Sets the version, and gives the unreleased section of the changelog that name and the `date`.
pub(super) fn set(files: &mut [TextFile], new: &str, date: &str) -> io::Result<()> {
    let old = workspace_field(files, "version")?;
    if old == new {
        return Ok(());
    }
    if Version::parse(new) < Version::parse(&old) {
        return Err(io::Error::other(format!(
            "invalid --version {new}: expected the current version, {old}, or a higher one"
        )));
    }

    for (suffix, pattern) in PLACES {
        let from = pattern.replace("{}", &old);
        if !replace(files, suffix, &from, &pattern.replace("{}", new)) {
            return Err(io::Error::other(format!(
                "no {suffix} contains {from:?}: correct the file, or `PLACES` in {}",
                file!()
            )));
        }
    }

    // The section gets its name from the final release.
    if is_candidate(new) {
        return Ok(());
    }

    // This heading is missing until the first change after a release.
    replace(
        files,
        "CHANGELOG.md",
        "## Unreleased\n",
        &format!("## {new} ({date})\n"),
    );
    Ok(())
}

/// Replaces a text in the files whose path ends with `suffix`. Returns true if one contained it.
fn replace(files: &mut [TextFile], suffix: &str, from: &str, to: &str) -> bool {
    let mut found = false;
    for file in files.iter_mut().filter(|file| file.ends_with(suffix)) {
        found |= file.text.contains(from);
        file.text = file.text.replace(from, to);
    }
    found
}

/// The derived order is that of Semantic Versioning.
#[derive(PartialEq, PartialOrd)]
struct Version {
    numbers: [u32; 3],
    stage: Stage,
}

#[derive(PartialEq, PartialOrd)]
enum Stage {
    Candidate(u32),
    Final,
}

impl Version {
    fn parse(text: &str) -> Option<Version> {
        let (release, stage) = match text.split_once("-rc.") {
            Some((release, number)) => (release, Stage::Candidate(parse_number(number)?)),
            None => (text, Stage::Final),
        };

        let numbers: Option<Vec<u32>> = release.split('.').map(parse_number).collect();
        let numbers = numbers?.try_into().ok()?;
        Some(Version { numbers, stage })
    }
}

/// Rejects a sign and leading zeros.
fn parse_number(text: &str) -> Option<u32> {
    text.parse()
        .ok()
        .filter(|number: &u32| number.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;

    const CURRENT: &str = env!("CARGO_PKG_VERSION");
    const DATE: &str = "2030-01-31";

    #[test]
    fn dependencies_and_history_keep_their_version() {
        let others = [
            TextFile::new("Cargo.lock", format!("version = \"{CURRENT}\"\nsource")),
            TextFile::new(
                "pom.xml",
                format!("</artifactId>\n      <version>{CURRENT}<"),
            ),
            TextFile::new("CHANGELOG.md", format!("## Unreleased\n## {CURRENT}\n")),
        ];
        let mut files = [&others[..], &tree::text_files(&tree::root()).unwrap()].concat();

        set(&mut files, "999.0.0-rc.1", "2030-01-01").unwrap();
        set(&mut files, "999.0.0", DATE).unwrap();

        assert_eq!(workspace_field(&files, "version").unwrap(), "999.0.0");
        assert_eq!(files[0].text, others[0].text);
        assert_eq!(files[1].text, others[1].text);
        assert_eq!(
            files[2].text,
            format!("## 999.0.0 ({DATE})\n## {CURRENT}\n")
        );
    }

    #[test]
    fn manifest_with_another_version_is_an_error() {
        let mut files = tree::text_files(&tree::root()).unwrap();
        replace(&mut files, "pyproject.toml", CURRENT, "0.0.1");

        let error = set(&mut files, "999.0.0", DATE).unwrap_err();

        assert!(error.to_string().contains("pyproject.toml"), "{error}");
    }

    const ASCENDING: [&str; 9] = [
        "0.9.0",
        "0.9.9",
        "0.9.10",
        "0.10.0",
        "1.0.0-rc.1",
        "1.0.0-rc.9",
        "1.0.0-rc.10",
        "1.0.0",
        "1.0.1-rc.0",
    ];

    fn files_at(version: &str) -> [TextFile; PLACES.len()] {
        PLACES.map(|(path, pattern)| TextFile::new(path, pattern.replace("{}", version)))
    }

    #[test]
    fn same_or_higher_version_is_accepted() {
        for (index, old) in ASCENDING.iter().enumerate() {
            for new in &ASCENDING[index..] {
                let mut files = files_at(old);

                set(&mut files, new, DATE).unwrap();

                assert_eq!(workspace_field(&files, "version").unwrap(), *new);
            }
        }
    }

    #[test]
    fn lower_version_is_rejected() {
        for (index, old) in ASCENDING.iter().enumerate() {
            for new in &ASCENDING[..index] {
                let mut files = files_at(old);

                let error = set(&mut files, new, DATE).unwrap_err().to_string();

                assert!(error.contains(&format!("{old}, or a higher")), "{error}");
                assert_eq!(workspace_field(&files, "version").unwrap(), *old);
            }
        }
    }

    #[test]
    fn malformed_version_is_rejected() {
        assert!(parse("1.20.0").is_ok());
        assert!(parse("1.2.0-rc.1").is_ok());
        for version in ["", "1.2", "v1.2.0", "1.02.0", "1.2.0.0", "1.2.0-rc."] {
            assert!(parse(version).is_err(), "{version}");
        }
    }
}
