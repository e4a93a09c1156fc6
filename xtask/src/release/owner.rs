//! Replaces the account in the addresses of the repository, the Go modules and the image.

use super::workspace_field;
use crate::tree::TextFile;
use std::io;

/// GitHub's limit for the name of an account.
const MAX_LENGTH: usize = 39;

/// The comment with which a manifest explains the placeholder.
const PLACEHOLDER_COMMENT: &str = "OWNER stands for the account";

/// Accepts the name of a GitHub account.
pub(super) fn parse(name: &str) -> Result<String, String> {
    let is_word = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric());
    if name.len() <= MAX_LENGTH && name.split('-').all(is_word) {
        return Ok(name.into());
    }
    Err(format!(
        "expected up to {MAX_LENGTH} letters and digits, with single hyphens between them"
    ))
}

/// Replaces the placeholder or the previous owner. Go files need formatting afterwards.
///
/// # Errors
/// Fails if the workspace names no repository on GitHub.
pub fn set(files: &mut [TextFile], new: &str) -> io::Result<()> {
    let repository = workspace_field(files, "repository")?;
    let old = repository
        .strip_prefix("https://github.com/")
        .and_then(|path| path.strip_suffix("/leasehold"))
        .ok_or_else(|| io::Error::other(format!("no owner in the address {repository}")))?;

    for file in files {
        for (from, to) in addresses(old).iter().zip(addresses(new)) {
            file.text = file.text.replace(from, &to);
        }

        if file.ends_with("Cargo.toml") || file.ends_with("pom.xml") {
            file.text = file
                .text
                .split_inclusive('\n')
                .filter(|line| !line.contains(PLACEHOLDER_COMMENT))
                .collect();
        }
    }
    Ok(())
}

/// Only these contexts are replaced, because the placeholder is also a keyword of SQL.
fn addresses(owner: &str) -> [String; 3] {
    [
        format!("github.com/{owner}/leasehold"),
        format!("GONOSUMDB=github.com/{owner}"),
        // The name of an image must be in lower case.
        format!("ghcr.io/{}/leasehold", owner.to_lowercase()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_changes_in_addresses_but_not_in_sql() {
        let manifest = |owner| format!("repository = \"https://github.com/{owner}/leasehold\"\n");
        let image = |owner| format!("ghcr.io/{owner}/leasehold");
        let commented = format!("# {PLACEHOLDER_COMMENT}\n{}", manifest("OWNER"));
        let sql = "CREATE DATABASE shop OWNER shop";
        let mut files = [
            TextFile::new("Cargo.toml", commented),
            TextFile::new("page.md", image("owner")),
            TextFile::new("test.rs", sql),
        ];

        set(&mut files, "Example").unwrap();

        assert_eq!(files[0].text, manifest("Example"));
        assert_eq!(files[1].text, image("example"));
        assert_eq!(files[2].text, sql);
    }

    #[test]
    fn name_that_github_forbids_is_rejected() {
        assert!(parse("Example-2").is_ok());
        for name in ["", "a/b", "a b", "-a", "a--b", &"a".repeat(40)] {
            assert!(parse(name).is_err(), "{name}");
        }
    }
}
