//! Checks that the README of each published package works on its registry page.

use super::Violation;
use crate::markdown;
use crate::tree::TextFile;

/// The manifests of the packages whose registries show the `README.md` beside them.
const MANIFESTS: [&str; 3] = ["/Cargo.toml", "/pyproject.toml", "/package.json"];

pub fn check(files: &[TextFile]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for manifest in files {
        let Some(folder) = published_folder(manifest) else {
            continue;
        };
        violations.extend(check_readme_path(manifest));

        let path = format!("{folder}/README.md");
        if let Some(readme) = files.iter().find(|file| file.path == path) {
            violations.extend(check_links(readme));
        }
    }
    violations
}

/// Returns the folder of `file`, if that is the manifest of a published package.
fn published_folder(file: &TextFile) -> Option<&str> {
    let folder = MANIFESTS
        .iter()
        .find_map(|name| file.path.strip_suffix(name))?;

    // npm's `private` does not count, since the Node.js client drops it when it is packed.
    if file.text.contains("publish = false") {
        return None;
    }
    Some(folder)
}

/// A README in another place would escape the check of its links.
fn check_readme_path(manifest: &TextFile) -> Option<Violation> {
    let is_other = |line: &str| line.starts_with("readme") && line != "readme = \"README.md\"";
    let line = manifest.text.lines().position(is_other)? + 1;

    let message = "the README is not the package's own";
    let fix = "put a README.md beside the manifest, and name that";
    Some(Violation::new(&manifest.path, line, message, fix))
}

fn check_links(readme: &TextFile) -> Vec<Violation> {
    let mut violations = Vec::new();
    for link in markdown::relative_links(&readme.text) {
        if link.target.starts_with('#') {
            continue;
        }

        let line = readme.text[..link.offset].lines().count();
        let message = format!("the link to `{}` breaks on a registry page", link.target);
        let fix = "use the file's full address on GitHub";
        violations.push(Violation::new(&readme.path, line, message, fix));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported_lines(manifest: &str, text: &str) -> Vec<String> {
        let readme = TextFile::new("a/README.md", "[top](#a)\n[guide](../docs/guide.md)\n");
        check(&[TextFile::new(manifest, text), readme])
            .iter()
            .map(|violation| format!("{}:{}", violation.path, violation.line))
            .collect()
    }

    #[test]
    fn relative_link_of_published_package_is_reported() {
        for manifest in ["a/Cargo.toml", "a/pyproject.toml", "a/package.json"] {
            assert_eq!(reported_lines(manifest, ""), ["a/README.md:2"]);
        }
    }

    #[test]
    fn unpublished_package_may_have_relative_links() {
        assert!(reported_lines("a/Cargo.toml", "publish = false").is_empty());
    }

    #[test]
    fn readme_outside_the_package_is_reported() {
        let lines = reported_lines("b/Cargo.toml", "[package]\nreadme = \"../README.md\"");

        assert_eq!(lines, ["b/Cargo.toml:2"]);
    }
}
