//! Reads YAML within limits, since a short text can expand to gigabytes or overflow the stack.

use std::collections::HashMap;
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::{Yaml, YamlLoader};

const MAX_DEPTH: usize = 100;
const MAX_MEGABYTES: usize = 64;

/// About the memory of a value, without its text.
const NODE_BYTES: usize = 64;

/// The size of a value with all its aliases expanded.
#[derive(Clone, Copy, Default)]
struct Extent {
    bytes: usize,
    depth: usize,
}

/// Returns the documents of `text`, or what is wrong with it.
pub(super) fn load(text: &str) -> Result<Vec<Yaml>, String> {
    check_limits(text)?;
    YamlLoader::load_from_str(text).map_err(|error| error.to_string())
}

fn check_limits(text: &str) -> Result<(), String> {
    let mut parser = Parser::new_from_str(text);
    let mut anchors = HashMap::new();
    // The lists and mappings that have not ended, each with its anchor.
    let mut open: Vec<(usize, Extent)> = Vec::new();
    let mut total_bytes = 0;

    loop {
        let (event, _) = parser.next_token().map_err(|error| error.to_string())?;
        let leaf = |length| Extent {
            bytes: NODE_BYTES + length,
            depth: 1,
        };

        let (anchor, extent, new_bytes) = match event {
            Event::StreamEnd => return Ok(()),
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, leaf(0)));
                (0, Extent::default(), NODE_BYTES)
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let (anchor, extent) = open.pop().unwrap_or_default();
                (anchor, extent, 0)
            }
            Event::Scalar(value, _, anchor, _) => {
                (anchor, leaf(value.len()), leaf(value.len()).bytes)
            }
            Event::Alias(anchor) => {
                let extent = anchors.get(&anchor).copied().unwrap_or(leaf(0));
                (0, extent, extent.bytes)
            }
            _ => continue,
        };

        total_bytes += new_bytes;
        // The loader keeps a copy of each value with an anchor.
        if anchor != 0 {
            anchors.insert(anchor, extent);
            total_bytes += extent.bytes;
        }
        if let Some((_, parent)) = open.last_mut() {
            parent.bytes += extent.bytes;
            parent.depth = parent.depth.max(extent.depth + 1);
        }

        if open.len() + extent.depth > MAX_DEPTH {
            return Err(format!("it is nested more than {MAX_DEPTH} levels deep"));
        }
        if total_bytes > MAX_MEGABYTES << 20 {
            return Err(format!("it expands to more than {MAX_MEGABYTES} MiB"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns lists of `width` aliases, each of the previous list.
    fn aliases(count: usize, width: usize) -> String {
        let list = |number: usize| {
            let items = vec![format!("*a{}", number - 1); width].join(",");
            format!("a{number}: &a{number} [{items}]\n")
        };
        "a0: &a0 x\n".to_owned() + &Vec::from_iter((1..=count).map(list)).concat()
    }

    #[test]
    fn text_past_a_limit_is_rejected() {
        for (text, limit) in [
            (aliases(10, 9), "64 MiB"),
            (aliases(200, 1), "100 levels"),
            ("- ".repeat(100_000) + "a", "100 levels"),
        ] {
            let message = load(&text).unwrap_err();

            assert!(message.contains(limit), "{message}");
        }
    }

    #[test]
    fn many_clusters_with_one_shared_certificate_are_accepted() {
        let certificate = format!("ca: &ca {}\nclusters:\n", "x".repeat(5000));
        let clusters = "- cluster: {certificate-authority-data: *ca}\n".repeat(2000);

        let documents = load(&(certificate + &clusters)).unwrap();

        assert_eq!(documents[0]["clusters"].as_vec().unwrap().len(), 2000);
    }
}
