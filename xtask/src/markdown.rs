//! Finds the links of a Markdown text that only work inside the repository.

/// What precedes the target of an inline link, a reference definition and an HTML element.
const TARGET_PREFIXES: [&str; 4] = ["](", "]: ", "href=\"", "src=\""];

/// The target of a link or an image.
pub struct Link<'a> {
    /// Where the target starts in the text, in bytes.
    pub offset: usize,
    pub target: &'a str,
}

/// Returns the links without a scheme, in the order of the text.
pub fn relative_links(text: &str) -> Vec<Link<'_>> {
    let mut links = Vec::new();
    for prefix in TARGET_PREFIXES {
        for (start, _) in text.match_indices(prefix) {
            let offset = start + prefix.len();
            let rest = &text[offset..];
            let length = rest.find([')', '"', ' ', '\n']).unwrap_or(rest.len());
            let target = &rest[..length];

            // Both a code span and a code block open with an odd number of backticks.
            let is_code = text[..start].matches('`').count() % 2 == 1;
            if !is_code && !target.contains(':') {
                links.push(Link { offset, target });
            }
        }
    }

    links.sort_by_key(|link| link.offset);
    links
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(text: &str) -> Vec<&str> {
        relative_links(text)
            .iter()
            .map(|link| link.target)
            .collect()
    }

    #[test]
    fn each_kind_of_relative_link_is_found() {
        let text = "<img src=\"a.png\"> [`b`](../b.md#c) ![d](d.svg \"title\")\n\n[e]: http.md";

        assert_eq!(targets(text), ["a.png", "../b.md#c", "d.svg", "http.md"]);
    }

    #[test]
    fn absolute_links_and_code_are_ignored() {
        let text = "[a](https://example.com) `jobs[0](lock)`\n```js\njobs[0](lock)\n```\n[b](b.md)";

        assert_eq!(targets(text), ["b.md"]);
    }
}
