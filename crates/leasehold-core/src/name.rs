//! Resource names, which are validated once, on construction.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

/// The name of a resource: 1 to 512 bytes of UTF-8 without control characters.
///
/// `business:resource:action` (`order:123:pay`) is the recommended form; [`ResourceName::of`]
/// builds it. Names are compared byte by byte: no case folding, no Unicode normalisation, no
/// trimming.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ResourceName(Arc<str>);

impl ResourceName {
    /// The maximum length of a name, in bytes.
    pub const MAX_BYTES: usize = 512;

    /// The prefix of a notice's name. A *notice* tells monitors a fact about a claim, and is stored
    /// as an ordinary lock. No user's lock can have this prefix, since it has a control character.
    /// The braces keep all notices in one slot of a Redis Cluster.
    #[doc(hidden)]
    pub const NOTICE: &str = "\u{1}{notice}:";

    /// The prefix of the notices about waits, whose content is in their labels.
    #[doc(hidden)]
    pub const WAIT_NOTICE: &str = "\u{1}{notice}:wait:";

    /// Validates `name`.
    ///
    /// # Errors
    /// A [`NameError`] with the violated rule, and the position of an invalid character.
    pub fn new(name: &str) -> Result<ResourceName, NameError> {
        if name.is_empty() {
            return Err(NameError::Empty);
        }
        if name.len() > Self::MAX_BYTES {
            return Err(NameError::TooLong { bytes: name.len() });
        }
        if let Some((at, character)) = name.char_indices().find(|(_, c)| c.is_control()) {
            return Err(NameError::Control { at, character });
        }

        Ok(ResourceName(Arc::from(name)))
    }

    /// The name of an internal record, such as a fallback's access record. It starts with a control
    /// character, so no lock can have it.
    #[doc(hidden)]
    pub fn reserved(name: &str) -> ResourceName {
        ResourceName(Arc::from(format!("\u{1}{name}")))
    }

    /// Validates a name that was read from a store, which is a lock's or a notice's.
    ///
    /// # Errors
    /// Those of [`ResourceName::new`].
    #[doc(hidden)]
    pub fn stored(name: &str) -> Result<ResourceName, NameError> {
        match name.strip_prefix(Self::NOTICE) {
            Some(rest) => ResourceName::new(rest).map(|_| ResourceName(Arc::from(name))),
            None => ResourceName::new(name),
        }
    }

    /// Builds `business:resource:action`, the recommended form.
    ///
    /// # Errors
    /// [`NameError`] if a part is empty or contains a `:`, or if the whole name is invalid.
    pub fn of(business: &str, resource: &str, action: &str) -> Result<ResourceName, NameError> {
        for part in [business, resource, action] {
            if part.is_empty() || part.contains(':') {
                return Err(NameError::Part {
                    part: String::from(part),
                });
            }
        }

        ResourceName::new(&format!("{business}:{resource}:{action}"))
    }

    /// The stripe of this resource that `key` belongs to, one of `stripes`: `stock:7#3/16`.
    ///
    /// Use it for a resource that splits into parts, such as a stock of many items: clients on
    /// different stripes do not wait for each other. A key maps to the same stripe in every process
    /// and version: the 64-bit FNV-1a hash of `key`, modulo `stripes`. A different number of
    /// stripes is a different set of locks, which does *not* exclude this one, so all clients of
    /// the resource must use the same number.
    ///
    /// # Errors
    /// [`NameError`] if `stripes` is 0, or if the suffix makes the name too long.
    ///
    /// # Examples
    /// ```
    /// # use leasehold_core::ResourceName;
    /// let stock = ResourceName::new("stock:7")?;
    /// assert_eq!(stock.stripe("buyer 42", 16)?.as_str(), "stock:7#2/16");
    /// # Ok::<(), leasehold_core::NameError>(())
    /// ```
    pub fn stripe(&self, key: impl AsRef<[u8]>, stripes: u32) -> Result<ResourceName, NameError> {
        if stripes == 0 {
            return Err(NameError::NoStripes);
        }

        let hash = fnv1a(key.as_ref().iter().copied());
        ResourceName::new(&format!("{self}#{}/{stripes}", hash % u64::from(stripes)))
    }

    /// True for the name of a notice.
    #[doc(hidden)]
    pub fn is_notice(&self) -> bool {
        self.0.starts_with(Self::NOTICE)
    }

    /// The name as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The 64-bit FNV-1a hash, which is the same in every process and version.
pub fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;

    bytes.fold(OFFSET_BASIS, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(PRIME)
    })
}

impl AsRef<str> for ResourceName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ResourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ResourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// Why a string is not a valid resource name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NameError {
    /// The name has a control character.
    Control {
        /// Byte offset of the character.
        at: usize,
        /// The character.
        character: char,
    },
    /// The name is empty.
    Empty,
    /// [`ResourceName::stripe`] was called with zero stripes.
    NoStripes,
    /// A part given to [`ResourceName::of`] is empty or contains a colon.
    Part {
        /// The part.
        part: String,
    },
    /// The name is longer than [`ResourceName::MAX_BYTES`].
    TooLong {
        /// Its length in bytes.
        bytes: usize,
    },
}

impl fmt::Display for NameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NameError::Control { at, character } => {
                write!(
                    f,
                    "a resource name cannot contain the control character U+{:04X} (at byte {at})",
                    u32::from(*character)
                )
            }
            NameError::Empty => f.write_str("a resource name cannot be empty"),
            NameError::NoStripes => f.write_str("a resource needs at least one stripe, got 0"),
            NameError::Part { part } => {
                write!(
                    f,
                    "a part of a resource name must be non-empty and without ':', got {part:?}"
                )
            }
            NameError::TooLong { bytes } => {
                let max = ResourceName::MAX_BYTES;
                write!(
                    f,
                    "a resource name must be at most {max} bytes long, got {bytes}"
                )
            }
        }
    }
}

impl core::error::Error for NameError {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::ToString;

    #[test]
    fn any_utf8_up_to_512_bytes_is_valid() {
        for name in [
            "a",
            "order:123:pay",
            "ключ ☃",
            "{a}b}{",
            " ",
            &"x".repeat(512),
        ] {
            assert_eq!(ResourceName::new(name).unwrap().as_str(), name);
        }
    }

    #[test]
    fn invalid_names_are_rejected_with_reason() {
        assert_eq!(ResourceName::new(""), Err(NameError::Empty));
        assert_eq!(
            ResourceName::new(&"é".repeat(257)),
            Err(NameError::TooLong { bytes: 514 })
        );
        let error = ResourceName::new("a\nb").unwrap_err();
        assert_eq!(
            error.to_string(),
            "a resource name cannot contain the control character U+000A (at byte 1)"
        );
        assert!(ResourceName::new("a\u{85}").is_err());
    }

    #[test]
    fn recommended_form_is_built_from_three_parts() {
        assert_eq!(
            ResourceName::of("order", "123", "pay").unwrap().as_str(),
            "order:123:pay"
        );
        assert!(ResourceName::of("order", "1:2", "pay").is_err());
        assert!(ResourceName::of("", "1", "pay").is_err());
    }

    #[test]
    fn key_always_maps_to_same_stripe() {
        let stock = ResourceName::new("stock:7").unwrap();

        // The hash's published test values, modulo 16 and 1000.
        for (key, stripe) in [
            ("", "stock:7#5/16"),
            ("a", "stock:7#12/16"),
            ("foobar", "stock:7#8/16"),
        ] {
            assert_eq!(stock.stripe(key, 16).unwrap().as_str(), stripe);
        }

        assert_eq!(stock.stripe("a", 1).unwrap().as_str(), "stock:7#0/1");
        assert_eq!(stock.stripe("a", 0), Err(NameError::NoStripes));
        assert!(
            ResourceName::new(&"x".repeat(509))
                .unwrap()
                .stripe("a", 16)
                .is_err()
        );
    }

    #[test]
    fn keys_are_spread_evenly_over_stripes() {
        let stock = ResourceName::new("stock:7").unwrap();
        let mut counts = std::collections::BTreeMap::<ResourceName, u32>::new();
        for key in 0..1600 {
            *counts
                .entry(stock.stripe(std::format!("buyer {key}"), 16).unwrap())
                .or_default() += 1;
        }
        assert_eq!(counts.len(), 16);
        assert!(
            counts.values().all(|count| (60..=140).contains(count)),
            "{counts:?}"
        );
    }
}
