//! The part of each README that the benchmarks write.

/// Each README, and the template of its figures.
pub const TEMPLATES: [(&str, &str); 2] = [
    ("README.md", include_str!("readme.md.in")),
    ("README.zh-CN.md", include_str!("readme.zh-CN.md.in")),
];

const START: &str = "<!-- written by `cargo xtask bench` -->";
const END: &str = "<!-- end -->";

/// `None` if the README lacks one of the two comments.
pub fn replace_figures(readme: &str, figures: &str) -> Option<String> {
    let (before, rest) = readme.split_once(START)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{START}\n\n{figures}\n{END}{after}"))
}
