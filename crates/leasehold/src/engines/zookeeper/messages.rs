//! The ZooKeeper messages that locks need. Numbers are big-endian, and lengths come first.

pub(super) mod opcode {
    /// `create2`, whose reply also has the node's `Stat`.
    pub const CREATE: i32 = 15;
    pub const DELETE: i32 = 2;
    pub const EXISTS: i32 = 3;
    pub const READ: i32 = 4;
    pub const WRITE: i32 = 5;
    pub const PING: i32 = 11;
    pub const CHILDREN: i32 = 8;
    pub const SYNC: i32 = 9;
    pub const MULTI: i32 = 14;
    pub const LOG_IN: i32 = 100;
}

/// The error codes that matter to locks.
pub(super) mod code {
    pub const NO_NODE: i32 = -101;
    pub const NO_AUTH: i32 = -102;
    pub const BAD_VERSION: i32 = -103;
    pub const NODE_EXISTS: i32 = -110;
    pub const AUTH_FAILED: i32 = -115;
    /// The server demands a login that the session lacks, and closes the connection.
    pub const LOGIN_REQUIRED: i32 = -124;
    pub const QUOTA: i32 = -125;
    pub const THROTTLED: i32 = -127;
}

/// The expected version of a write or a delete that has no condition. A node's own version reaches
/// this value too, after 2^32 writes.
pub(super) const ANY_VERSION: i32 = -1;

/// A builder for an outgoing message.
#[derive(Clone, Debug, Default)]
pub(super) struct Message(pub(super) Vec<u8>);

impl Message {
    pub(super) fn int(mut self, value: i32) -> Message {
        self.0.extend(value.to_be_bytes());
        self
    }

    pub(super) fn long(mut self, value: i64) -> Message {
        self.0.extend(value.to_be_bytes());
        self
    }

    pub(super) fn flag(mut self, value: bool) -> Message {
        self.0.push(value.into());
        self
    }

    pub(super) fn bytes(self, value: impl AsRef<[u8]>) -> Message {
        let value = value.as_ref();
        // A lock's record is far smaller than the maximum length of 2 GB.
        let mut message = self.int(i32::try_from(value.len()).unwrap_or(i32::MAX));
        message.0.extend(value);
        message
    }

    pub(super) fn append(mut self, other: &Message) -> Message {
        self.0.extend(&other.0);
        self
    }
}

/// The unread part of a received message. Reads past its end return zeros and empty strings.
#[derive(Debug)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        taken
    }

    fn array<const N: usize>(&mut self) -> [u8; N] {
        self.take(N).try_into().unwrap_or([0; N])
    }

    pub(super) fn int(&mut self) -> i32 {
        i32::from_be_bytes(self.array())
    }

    pub(super) fn long(&mut self) -> i64 {
        i64::from_be_bytes(self.array())
    }

    pub(super) fn flag(&mut self) -> bool {
        self.take(1) == [1]
    }

    /// Reads a string or a buffer. A length of -1 means null.
    pub(super) fn bytes(&mut self) -> &'a [u8] {
        let length = self.int();
        self.take(usize::try_from(length).unwrap_or(0))
    }

    pub(super) fn text(&mut self) -> String {
        String::from_utf8_lossy(self.bytes()).into_owned()
    }

    /// Reads a list of strings. Stops at the end of the message, whatever the count says.
    pub(super) fn texts(&mut self) -> Vec<String> {
        let count = self.int();
        (0..count)
            .map_while(|_| (!self.0.is_empty()).then(|| self.text()))
            .collect()
    }

    pub(super) fn stat(&mut self) -> Stat {
        let _czxid = self.long();
        let mzxid = self.long();
        let _ctime = self.long();
        let mtime = self.long();
        let version = self.int();

        // Skip `cversion`, `aversion`, `ephemeralOwner`, `dataLength`, `numChildren` and `pzxid`.
        self.take(32);

        Stat {
            mzxid,
            mtime,
            version,
        }
    }
}

/// A node's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Stat {
    /// The transaction id of the last write; one counter for all nodes.
    pub(super) mzxid: i64,
    /// The leader's clock at that write, in milliseconds since 1970.
    pub(super) mtime: i64,
    /// Counts the writes of this node.
    pub(super) version: i32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_round_trips_and_truncation_is_harmless() {
        let message = Message::default()
            .int(-7)
            .long(1 << 40)
            .flag(true)
            .bytes("ä");
        let mut reader = Reader(&message.0);
        assert_eq!(
            (reader.int(), reader.long(), reader.flag(), reader.text()),
            (-7, 1 << 40, true, "ä".into())
        );
        assert_eq!(
            (reader.int(), reader.text(), reader.stat()),
            (0, String::new(), Stat::default())
        );
        assert_eq!(Reader(&[0, 0, 0, 9, 65]).text(), "A");

        let huge_count = Message::default().int(i32::MAX).bytes("a").bytes("b");
        assert_eq!(Reader(&huge_count.0).texts(), ["a", "b"]);
    }
}
