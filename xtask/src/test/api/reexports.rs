//! Finds the items of `leasehold-core` that the library re-exports, and hides the others.

use crate::tree;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use syn::spanned::Spanned;
use syn::{Item, Type, UseTree, Visibility};

/// An item of the core that the library makes public.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reexport {
    /// The library's module that has the `pub use` or the `pub type`.
    module: String,
    /// The item's path in the core.
    item: String,
}

/// Returns the re-exports of the library in `workspace`.
pub fn of_library(workspace: &Path) -> io::Result<BTreeSet<Reexport>> {
    let files = tree::text_files(&workspace.join("crates/leasehold/src"))?;

    let mut reexports = BTreeSet::new();
    for file in files.iter().filter(|file| file.ends_with(".rs")) {
        let module = file.path.trim_end_matches(".rs").trim_end_matches("/mod");
        let syntax = syn::parse_file(&file.text).map_err(io::Error::other)?;

        for path in syntax.items.iter().flat_map(exported_paths) {
            if let Some(item) = path.strip_prefix("leasehold_core::") {
                reexports.insert(Reexport {
                    module: module.into(),
                    item: item.into(),
                });
            }
        }
    }
    Ok(reexports)
}

/// Returns the core's `lib.rs` with `#[doc(hidden)]` on each export that is not in `stable`.
pub fn hide_others(source: &str, stable: &BTreeSet<Reexport>) -> io::Result<String> {
    let attribute_for = |name: &str| {
        let exposes_name =
            |reexport: &Reexport| reexport.item.split([':', ' ']).next() == Some(name);
        if stable.iter().any(exposes_name) {
            ""
        } else {
            "#[doc(hidden)] "
        }
    };
    let syntax = syn::parse_file(source).map_err(io::Error::other)?;

    // Editing from the end keeps the positions of the remaining items valid.
    let mut result = source.to_owned();
    for item in syntax.items.iter().rev() {
        let range = item.span().byte_range();
        match item {
            Item::Mod(module) if is_public(&module.vis) => {
                result.insert_str(range.start, attribute_for(&module.ident.to_string()));
            }
            Item::Use(export) if is_public(&export.vis) && export.attrs.is_empty() => {
                let mut statements = Vec::new();
                for path in flatten(&export.tree) {
                    let name = path.rsplit([':', ' ']).next().unwrap_or_default();
                    statements.push(format!("{}pub use {path};", attribute_for(name)));
                }
                result.replace_range(range, &statements.join("\n"));
            }
            _ => {}
        }
    }
    Ok(result)
}

/// Returns the paths that a `pub use` or a `pub type` refers to.
fn exported_paths(item: &Item) -> Vec<String> {
    match item {
        Item::Use(export) if is_public(&export.vis) => flatten(&export.tree),
        Item::Type(alias) if is_public(&alias.vis) => {
            let Type::Path(target) = &*alias.ty else {
                return Vec::new();
            };
            let segments = target.path.segments.iter();
            let names: Vec<String> = segments.map(|segment| segment.ident.to_string()).collect();
            vec![names.join("::")]
        }
        _ => Vec::new(),
    }
}

/// Turns `a::{B, C}` into `a::B` and `a::C`.
fn flatten(tree: &UseTree) -> Vec<String> {
    match tree {
        UseTree::Path(path) => flatten(&path.tree)
            .iter()
            .map(|rest| format!("{}::{rest}", path.ident))
            .collect(),
        UseTree::Group(group) => group.items.iter().flat_map(flatten).collect(),
        UseTree::Name(name) => vec![name.ident.to_string()],
        UseTree::Rename(name) => vec![format!("{} as {}", name.ident, name.rename)],
        UseTree::Glob(_) => vec!["*".into()],
    }
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_library_reexports_stays_visible() {
        let core = "pub mod table;\npub mod window;\npub use a::{Holder, Reply, Token};";

        let hidden = hide_others(core, &of_library(&tree::root()).unwrap()).unwrap();

        let expected = [
            "pub mod table;",
            "#[doc(hidden)] pub mod window;",
            "#[doc(hidden)] pub use a::Holder;",
            "pub use a::Reply;",
            "pub use a::Token;",
        ];
        assert_eq!(hidden, expected.join("\n"));
    }
}
