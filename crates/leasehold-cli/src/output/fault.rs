//! The error that aborts a command.

use crate::output::exit::{self, Code};
use leasehold::Error;
use std::io;

/// The reason why a command cannot continue, and its exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The exit code.
    pub code: Code,
    /// The message for the user.
    pub message: String,
}

impl Fault {
    /// A fault with this exit code.
    pub fn new(code: Code, message: impl Into<String>) -> Fault {
        Fault {
            code,
            message: message.into(),
        }
    }

    /// A usage error.
    pub fn usage(message: impl Into<String>) -> Fault {
        Fault::new(exit::USAGE, message)
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Fault {
        // `Debug` prints the message, its causes, and any statements for an administrator.
        let mut message = format!("{error:?}");

        // The user did not name the locks of our own checks.
        let is_internal = |name: &str| {
            INTERNAL_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix))
        };
        if let Some(name) = error.resource().filter(|name| is_internal(name.as_str())) {
            message = message.replace(&format!(" (resource {name:?})"), "");
        }

        Fault {
            code: Code::from_error(error.kind()),
            message,
        }
    }
}

const INTERNAL_PREFIXES: [&str; 2] = ["leasehold:", "leasehold-doctor:"];

/// Returns the fault for a failed system call.
pub fn os_fault(error: io::Error) -> Fault {
    Fault::new(
        exit::UNAVAILABLE,
        format!("operating system error: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::ResourceName;

    #[test]
    fn errors_omit_internal_lock_names() {
        let message = |name: &str| {
            let name = ResourceName::new(name).unwrap();
            Fault::from(Error::unavailable("it is down").with_resource(&name)).message
        };
        assert_eq!(message("leasehold:top"), "it is down");
        assert_eq!(message("leasehold-doctor:7"), "it is down");
        assert_eq!(message("order:7"), "it is down (resource \"order:7\")");
    }
}
