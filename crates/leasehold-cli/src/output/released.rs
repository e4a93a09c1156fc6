//! Formats the result of a release.

use leasehold::Released;

/// Why the claim of a detached hold does not hold its lock. The store cannot tell the two apart.
pub const NOT_HELD_REASON: &str = "it was released before, or its lease has ended";

/// Returns the warning for a release that may not have started its `--min-hold` cooldown.
pub fn cooldown_warning(name: &str) -> String {
    format!("the cooldown of {name} may not have been stored, so its job may run again")
}

/// Describes the result of a release in a sentence.
pub fn release_text(released: &Released) -> String {
    let prefix = "the lease had already ended";
    match released {
        Released::Released => "released".into(),
        Released::StillHeld(_) => "still held".into(),
        Released::Taken { by: Some(claim) } => {
            format!("{prefix}; claim {claim} holds the lock now")
        }
        Released::Taken { by: None } => format!("{prefix}; another client holds the lock now"),
        _ => format!("{prefix}; another client may have held the lock"),
    }
}

/// Returns the result of a release as a stable label for JSON.
pub fn release_label(released: &Released) -> &'static str {
    match released {
        Released::Released => "released",
        Released::Expired => "expired",
        Released::Taken { .. } => "taken",
        Released::StillHeld(_) => "held",
        _ => "gone",
    }
}
