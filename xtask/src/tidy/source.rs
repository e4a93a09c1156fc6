//! Collects the facts about a Rust file that the checks need, using `syn`.
//!
//! `Source` visits the syntax tree once, and the other modules of `tidy` read its fields.

use crate::tree::TextFile;
use std::ops::RangeInclusive;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, Item, Token, UseTree};

/// A line number with the path, name or string that is on that line.
pub type Located = (usize, String);

/// A parsed Rust file. Only `lines` counts anything from test files.
#[derive(Debug, Default)]
pub struct Source {
    pub path: String,
    /// The number of lines of code outside `#[cfg(test)]` items, without blank lines and comments.
    pub lines: usize,
    /// The paths in imports and in code, such as `std::time::Duration`.
    pub paths: Vec<Located>,
    /// The names that imports bind, each with its path.
    pub imports: Vec<(String, String)>,
    pub strings: Vec<Located>,
    /// The public async functions that have no `# Cancel safety` section.
    pub undocumented_futures: Vec<Located>,
    pub async_lines: Vec<usize>,
    /// The lines of the `#[cfg(test)]` items.
    test_lines: Vec<RangeInclusive<usize>>,
    /// True while the visitor is in test code.
    in_test: bool,
}

impl Source {
    /// Parses a file.
    ///
    /// # Errors
    /// Returns the first syntax error.
    pub fn parse(file: &TextFile) -> syn::Result<Source> {
        let path = file.path.clone();
        let mut source = Source {
            in_test: is_test_file(&path),
            path,
            ..Source::default()
        };
        source.visit_file(&syn::parse_file(&file.text)?);

        let is_code = |line: &str| !line.is_empty() && !line.starts_with("//");
        let is_test = |number: &usize| source.test_lines.iter().any(|lines| lines.contains(number));
        source.lines = (1..)
            .zip(file.text.lines())
            .filter(|(number, line)| is_code(line.trim()) && !is_test(number))
            .count();

        Ok(source)
    }

    /// Records each import of a `use` tree. `prefix` is the path that leads to `tree`.
    fn add_use(&mut self, prefix: &str, tree: &UseTree) {
        let (name, last) = match tree {
            UseTree::Path(path) => {
                return self.add_use(&format!("{prefix}{}::", path.ident), &path.tree);
            }
            UseTree::Group(group) => {
                return group
                    .items
                    .iter()
                    .for_each(|tree| self.add_use(prefix, tree));
            }
            UseTree::Name(name) => (None, name.ident.to_string()),
            UseTree::Rename(rename) => (Some(rename.rename.to_string()), rename.ident.to_string()),
            UseTree::Glob(_) => (None, "*".to_owned()),
        };
        let path = format!("{prefix}{last}")
            .trim_end_matches("::self")
            .to_owned();
        let name = name.unwrap_or_else(|| path.rsplit("::").next().unwrap_or_default().to_owned());
        self.imports.push((name, path.clone()));
        self.paths.push((line_of(tree), path));
    }

    /// Records a public async function that has no `# Cancel safety` section.
    fn check_fn(&mut self, attributes: &[Attribute], vis: &syn::Visibility, sig: &syn::Signature) {
        let is_public = matches!(vis, syn::Visibility::Public(_));
        let is_documented = attributes
            .iter()
            .any(|attribute| doc_contains(attribute, "# Cancel safety"));
        if is_public && sig.asyncness.is_some() && !is_documented && !self.in_test {
            self.undocumented_futures
                .push((line_of(&sig.ident), sig.ident.to_string()));
        }
    }
}

impl Visit<'_> for Source {
    fn visit_item(&mut self, item: &Item) {
        let attributes: &[Attribute] = match item {
            Item::Struct(item) => &item.attrs,
            Item::Enum(item) => &item.attrs,
            Item::Trait(item) => &item.attrs,
            Item::Type(item) => &item.attrs,
            Item::Mod(item) => &item.attrs,
            Item::Fn(item) => &item.attrs,
            Item::Impl(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => &[],
        };
        let was_in_test = self.in_test;
        if !was_in_test && attributes.iter().any(is_cfg_test) {
            self.in_test = true;
            self.test_lines.push(line_of(item)..=item.span().end().line);
        }
        visit::visit_item(self, item);
        self.in_test = was_in_test;
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        if !self.in_test {
            self.add_use("", &item.tree);
        }
    }

    fn visit_item_fn(&mut self, function: &syn::ItemFn) {
        self.check_fn(&function.attrs, &function.vis, &function.sig);
        visit::visit_item_fn(self, function);
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        let was_in_test = self.in_test;
        self.in_test |= function.attrs.iter().any(is_cfg_test);
        self.check_fn(&function.attrs, &function.vis, &function.sig);
        visit::visit_impl_item_fn(self, function);
        self.in_test = was_in_test;
    }

    fn visit_signature(&mut self, sig: &syn::Signature) {
        if sig.asyncness.is_some() && !self.in_test {
            self.async_lines.push(line_of(&sig.ident));
        }
        visit::visit_signature(self, sig);
    }

    fn visit_expr(&mut self, expr: &Expr) {
        match expr {
            _ if self.in_test => {}
            Expr::Async(block) => self.async_lines.push(line_of(&block.async_token)),
            Expr::Lit(syn::ExprLit {
                lit: syn::Lit::Str(text),
                ..
            }) => {
                self.strings.push((line_of(text), text.value()));
            }
            _ => {}
        }
        visit::visit_expr(self, expr);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        if path.segments.len() > 1 && !self.in_test {
            let names: Vec<String> = path
                .segments
                .iter()
                .map(|segment| segment.ident.to_string())
                .collect();
            self.paths
                .push((line_of(&path.segments[0].ident), names.join("::")));
        }
        visit::visit_path(self, path);
    }

    /// Visits the arguments of macros that take expressions, such as `format!`.
    fn visit_macro(&mut self, call: &syn::Macro) {
        let arguments = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated);
        arguments
            .iter()
            .flatten()
            .for_each(|argument| self.visit_expr(argument));
        self.visit_path(&call.path);
    }

    // These two are empty, so that paths in attributes and in `pub(in …)` are not recorded.
    fn visit_attribute(&mut self, _: &Attribute) {}

    fn visit_visibility(&mut self, _: &syn::Visibility) {}
}

/// Returns true for tests, their fixtures, and the conformance suites, which are shipped tests.
pub fn is_test_file(path: &str) -> bool {
    let names = [
        "tests",
        "benches",
        "examples",
        "suites",
        "conformance",
        "tests.rs",
        "conformance.rs",
    ];
    path.split('/')
        .any(|part| names.contains(&part) || part == "leasehold-testkit")
}

fn line_of(node: &impl Spanned) -> usize {
    node.span().start().line
}

fn is_cfg_test(attribute: &Attribute) -> bool {
    let condition = attribute
        .meta
        .require_list()
        .map(|list| list.tokens.to_string());
    let is_test =
        |tokens: String| tokens == "test" || tokens.replace(' ', "").starts_with("all(test,");
    attribute.path().is_ident("cfg") && condition.is_ok_and(is_test)
}

fn doc_contains(attribute: &Attribute, text: &str) -> bool {
    let value = attribute.meta.require_name_value().map(|pair| &pair.value);
    matches!(value, Ok(Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(literal), .. })) if literal.value().contains(text))
}
