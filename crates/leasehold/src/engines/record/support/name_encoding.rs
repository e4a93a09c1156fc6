//! Encodes lock names for stores that restrict their names.

/// The limit in Kubernetes. Object storage allows longer names.
const MAX_NAME_LEN: usize = 253;

/// Returns a lock's name in the store. A lowercase host name, which Kubernetes requires, is
/// unchanged. Any other name becomes its readable part plus a hash of the whole name.
pub(crate) fn encode_name(name: &str) -> String {
    if is_host_name(name) && !has_hash(name) {
        return name.to_owned();
    }

    // The readable part leaves room for a hyphen and the 16 digits of the hash.
    let mut readable = String::new();
    for c in name
        .chars()
        .map(|c| c.to_ascii_lowercase())
        .take(MAX_NAME_LEN - 17)
    {
        if is_allowed(c) {
            readable.push(c);
        } else if !readable.is_empty() && !readable.ends_with('-') {
            readable.push('-');
        }
    }
    let readable = if readable.is_empty() {
        "lock"
    } else {
        readable.trim_end_matches('-')
    };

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
        label.starts_with(is_allowed)
            && label.ends_with(is_allowed)
            && label.chars().all(|c| is_allowed(c) || c == '-')
    };
    name.len() <= MAX_NAME_LEN && name.split('.').all(is_label)
}

fn is_allowed(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit()
}

/// True if a name ends like an encoded name.
fn has_hash(name: &str) -> bool {
    name.rsplit_once('-').is_some_and(|(_, suffix)| {
        suffix.len() == 16 && suffix.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_host_name_is_unchanged() {
        for name in ["deploy", "kube-scheduler", "a.b-c--d.9"] {
            assert_eq!(encode_name(name), name);
        }
    }

    #[test]
    fn other_names_stay_distinct_and_readable() {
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

        let mut all: Vec<String> = names.iter().map(|name| encode_name(name)).collect();
        assert!(all[0].starts_with("deploy-prod-"), "{}", all[0]);

        for (name, encoded) in names.iter().zip(&all) {
            assert!(
                encoded.len() <= MAX_NAME_LEN && encoded != name && has_hash(encoded),
                "{encoded}"
            );
            assert!(
                encoded.starts_with(|c: char| c.is_ascii_alphanumeric()),
                "{encoded}"
            );
        }

        all.sort();
        all.dedup();
        assert_eq!(all.len(), names.len());
    }
}
