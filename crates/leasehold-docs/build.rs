//! Collects the Rust examples of the READMEs and the manual, and makes each a doctest.
//!
//! GitHub would display the lines that rustdoc hides, so the pages have no scaffolding. A block
//! without a `main` becomes the body of an async one, with a `client` on a store in memory.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// The files and folders with examples, relative to the repository.
const SOURCES: [&str; 4] = [
    "README.md",
    "crates/leasehold/README.md",
    "docs",
    "crates/leasehold-docs/checks.md",
];

/// The example gets a block of its own, so that it may repeat an import.
const BEFORE_EXAMPLE: &str = r#"
use std::time::Duration;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

async fn import() {}
async fn withdraw<T>(_transaction: T) -> std::io::Result<()> { Ok(()) }

#[tokio::main]
async fn main() -> Result<(), leasehold::Error> {
    let client = leasehold::Client::connect("memory:").await?;
    {
"#;

const AFTER_EXAMPLE: &str = "
    }
    Ok(())
}
";

fn main() -> io::Result<()> {
    // `cargo xtask test --long examples` names the files of the last release.
    println!("cargo::rerun-if-env-changed=LEASEHOLD_MANUAL");
    let root = env::var_os("LEASEHOLD_MANUAL").map_or_else(|| "../..".into(), PathBuf::from);
    let mut modules = String::new();

    for source in SOURCES {
        let source = root.join(source);
        println!("cargo::rerun-if-changed={}", source.display());

        for page in pages(&source)? {
            modules += &doctests(&page)?;
        }
    }
    assert!(!modules.is_empty(), "the manual has no Rust example");

    let out_dir = env::var_os("OUT_DIR").expect("Cargo sets it for a build script");
    fs::write(Path::new(&out_dir).join("examples.rs"), modules)
}

/// Returns the Markdown files at or below `path`.
fn pages(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            found.extend(pages(&entry?.path())?);
        }
    } else if path.extension().is_some_and(|extension| extension == "md") {
        found.push(path.to_owned());
    }
    Ok(found)
}

/// Returns a module for each Rust block of the page. Its name tells where a failed example is.
fn doctests(page: &Path) -> io::Result<String> {
    let text = fs::read_to_string(page)?;
    let path = page.to_string_lossy().to_lowercase();
    let name = path.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let name = name.trim_start_matches('_');

    let mut modules = Vec::new();
    for (start, _) in text.match_indices("```rust") {
        let line = text[..start].lines().count() + 1;
        let (opening, rest) = text[start..].split_once('\n').expect("a block has lines");
        let (code, _) = rest.split_once("```").expect("a block is closed");

        // These blocks use libraries outside the workspace, and `suites/rust-orms` runs them.
        if opening.ends_with(",ignore") {
            continue;
        }

        let doc = if code.contains("fn main(") {
            format!("{opening}\n{code}```")
        } else {
            format!("{opening}\n{BEFORE_EXAMPLE}{code}{AFTER_EXAMPLE}```")
        };
        modules.push(format!("#[doc = {doc:?}] mod {name}_line_{line} {{}}\n"));
    }
    Ok(modules.concat())
}
