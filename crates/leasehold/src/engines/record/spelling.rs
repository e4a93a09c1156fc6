//! Encodes lock names for stores that restrict their names.

/// The limit in Kubernetes. Object storage allows longer names.
const LONGEST: usize = 253;

/// Returns a lock's name in the store. A lowercase host name, which Kubernetes requires, is
/// unchanged. Any other name becomes its readable part plus a hash of the whole name.
pub(crate) fn spelled(name: &str) -> String {
    if is_host_name(name) && !has_hash(name) {
        return name.to_owned();
    }
    let mut readable = String::new();
    for c in name.chars().map(|c| c.to_ascii_lowercase()).take(LONGEST - 17) {
        if is_spelled(c) {
            readable.push(c);
        } else if !readable.is_empty() && !readable.ends_with('-') {
            readable.push('-');
        }
    }
    let readable = if readable.is_empty() { "lock" } else { readable.trim_end_matches('-') };
    // FNV-1a gives the same result in every version, unlike the standard library's hashes.
    let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{readable}-{hash:016x}")
}

/// True if a name is valid but gets a hash, so that it cannot collide with an encoded name.
pub(crate) fn is_reserved(name: &str) -> bool {
    is_host_name(name) && has_hash(name)
}

fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        label.starts_with(is_spelled)
            && label.ends_with(is_spelled)
            && label.chars().all(|c| is_spelled(c) || c == '-')
    };
    name.len() <= LONGEST && name.split('.').all(is_label)
}

fn is_spelled(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit()
}

/// True if a name ends like an encoded name.
fn has_hash(name: &str) -> bool {
    name.rsplit_once('-').is_some_and(|(_, end)| {
        end.len() == 16 && end.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_the_store_can_spell_stays_as_it_is() {
        for name in ["deploy", "kube-scheduler", "a.b-c--d.9"] {
            assert_eq!(spelled(name), name);
        }
    }

    #[test]
    fn all_others_are_told_apart_and_can_be_read() {
        let long = "x".repeat(512);
        let names = [
            "deploy:prod",
            "deploy/prod",
            "Deploy",
            "deploy-",
            "-",
            ".",
            "..",
            "a..b",
            "a-.b",
            "锁",
            "deploy-0123456789abcdef",
            &long,
            &long[..511],
            " a",
            "a ",
        ];
        let mut seen: Vec<String> = names.iter().map(|name| spelled(name)).collect();
        assert!(seen[0].starts_with("deploy-prod-"), "{}", seen[0]);
        for (name, spelled) in names.iter().zip(&seen) {
            assert!(spelled.len() <= LONGEST && spelled != name && has_hash(spelled), "{spelled}");
            assert!(spelled.starts_with(|c: char| c.is_ascii_alphanumeric()), "{spelled}");
        }
        seen.sort();
        seen.dedup();
        assert_eq!(seen.len(), names.len());
    }
}
