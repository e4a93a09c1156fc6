//! The clock that all processes of one boot share, whatever their time namespace.

/// The fixed inode of the host's time namespace on Linux: `PROC_TIME_INIT_INO` in the kernel.
pub(super) const HOST_NAMESPACE: u64 = 0xEFFF_FFFA;

/// Identifies that clock, and relates this process's clock to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BootClock {
    /// Times under the same ID are comparable. It is stored in files, so its format is frozen.
    pub(crate) id: String,
    /// The ID of this process's own clock, if that is a time namespace's with a known offset.
    pub(crate) namespace_id: Option<String>,
    /// How far this process's clock is ahead, in nanoseconds.
    pub(crate) offset_ns: i64,
}

impl BootClock {
    /// The clock that this process reads directly.
    pub(super) fn unshifted(id: String) -> BootClock {
        BootClock {
            id,
            namespace_id: None,
            offset_ns: 0,
        }
    }

    /// Returns how far the clock with this ID is ahead, if this process knows that clock.
    pub(crate) fn offset_of(&self, id: &str) -> Option<i64> {
        if Some(id) == self.namespace_id.as_deref() {
            return Some(self.offset_ns);
        }
        (id == self.id).then_some(0)
    }

    /// True if this is the host's clock, and `id` names a time namespace of the same boot.
    pub(crate) fn is_host_of(&self, id: &str) -> bool {
        id.split_once('/')
            .is_some_and(|(boot, _)| self.id == format!("{boot}/{HOST_NAMESPACE}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_belongs_only_to_the_host_of_its_boot() {
        let host = BootClock::unshifted(format!("today/{HOST_NAMESPACE}"));
        let container_with_unknown_offset = BootClock::unshifted("today/8".into());

        assert!(host.is_host_of("today/7"));
        assert!(!host.is_host_of("yesterday/7"));
        assert!(!container_with_unknown_offset.is_host_of("today/7"));
    }
}
