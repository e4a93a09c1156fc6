//! `cargo xtask release-notes`: turns a section of the changelog into the text of a release page.

use super::{version, workspace_field};
use crate::{markdown, tree};
use std::path::Path;
use std::{fs, io};

const CHANGELOG: &str = "CHANGELOG.md";

/// Prints the notes of the workspace's version.
///
/// # Errors
/// Fails if its section of the changelog is missing or empty, and on an I/O error.
pub fn run(root: &Path) -> io::Result<()> {
    let files = tree::tracked_text_files(root)?;
    let version = workspace_field(&files, "version")?;
    let repository = workspace_field(&files, "repository")?;
    let changelog = fs::read_to_string(root.join(CHANGELOG))?;

    let notes = find_section(&changelog, &version)?;
    let base_url = format!("{repository}/blob/v{version}/");
    println!("{}", make_links_absolute(notes, &base_url));
    Ok(())
}

fn find_section<'a>(changelog: &'a str, version: &str) -> io::Result<&'a str> {
    let heading = if version::is_candidate(version) {
        "Unreleased"
    } else {
        version
    };

    // The title of a release has its date after the version.
    changelog
        .split("\n## ")
        .filter_map(|section| section.split_once('\n'))
        .find(|(title, _)| title.split(' ').next() == Some(heading))
        .map(|(_, notes)| notes.trim())
        .filter(|notes| !notes.is_empty())
        .ok_or_else(|| {
            io::Error::other(format!(
                "{CHANGELOG} has no notes for {version}: write them under \"## {heading}\""
            ))
        })
}

fn make_links_absolute(notes: &str, base_url: &str) -> String {
    let mut text = notes.to_owned();

    // Going backwards keeps the remaining offsets valid.
    for link in markdown::relative_links(notes).iter().rev() {
        if link.target.starts_with('#') {
            text.insert_str(link.offset, CHANGELOG);
        }
        text.insert_str(link.offset, base_url);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Changelog\n\n## Unreleased\n\n- next\n\n\
        ## 1.0.10 (2030-03-01)\n\n### Added\n\n- new\n\n\
        ## 1.0.2 (2030-02-01)\n\n## 1.0.1 (2030-01-01)\n\n- old\n";

    #[test]
    fn release_gets_only_its_own_section() {
        assert_eq!(find_section(TEXT, "1.0.10").unwrap(), "### Added\n\n- new");
        assert_eq!(find_section(TEXT, "1.0.1").unwrap(), "- old");
    }

    #[test]
    fn candidate_gets_the_unreleased_section() {
        assert_eq!(find_section(TEXT, "1.1.0-rc.1").unwrap(), "- next");
    }

    #[test]
    fn missing_or_empty_section_is_an_error() {
        for (changelog, version, heading) in [
            (TEXT, "1.1.0", "## 1.1.0"),
            (TEXT, "1.0.2", "## 1.0.2"),
            ("# Changelog\n", "1.1.0-rc.1", "## Unreleased"),
        ] {
            let error = find_section(changelog, version).unwrap_err();

            assert!(error.to_string().contains(heading), "{error}");
        }
    }

    #[test]
    fn relative_links_lead_to_the_tagged_files() {
        let notes = "[a](docs/a.md#b) [c](#101) [d](https://d)";

        assert_eq!(
            make_links_absolute(notes, "https://r/v1/"),
            "[a](https://r/v1/docs/a.md#b) [c](https://r/v1/CHANGELOG.md#101) [d](https://d)"
        );
    }
}
