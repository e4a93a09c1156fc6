//! The clock that all processes of one boot share, whatever their time namespace.

/// Identifies that clock, and relates this process's clock to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BootClock {
    /// Times under the same ID are comparable. It is stored in files, so its format is frozen.
    pub(crate) id: String,
    /// The ID that versions up to 0.6.0 give to the same clock here, if theirs differs.
    pub(crate) legacy_id: Option<String>,
    /// How far this process's clock is ahead, in nanoseconds.
    pub(crate) offset_ns: i64,
}

impl BootClock {
    /// The clock that this process reads directly.
    pub(super) fn unshifted(id: String) -> BootClock {
        BootClock {
            id,
            legacy_id: None,
            offset_ns: 0,
        }
    }

    pub(crate) fn has_id(&self, id: &str) -> bool {
        id == self.id || Some(id) == self.legacy_id.as_deref()
    }
}
