//! Claims: their ids, the permits that they request, and their request numbers.
//!
//! Every kind of lock is a claim on some of a resource's permits, whose total is its *capacity*. A
//! mutex takes 1 of 1, a semaphore's holder some of n, a reader 1 of `READERS`, and a writer all of
//! them. If claims disagree about the capacity, the one that the resource has *in use* applies.

use alloc::string::String;
use core::fmt;
use core::str::FromStr;

/// The two hexadecimal digits of each byte value.
static HEX_PAIRS: [[u8; 2]; 256] = {
    let digits = b"0123456789abcdef";
    let mut pairs = [[0; 2]; 256];
    let mut byte = 0;
    while byte < 256 {
        pairs[byte] = [digits[byte >> 4], digits[byte & 15]];
        byte += 1;
    }
    pairs
};

/// The 128-bit id of one attempt: 64 random bits per client and 64 per attempt. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClaimId {
    client: u64,
    serial: u64,
}

impl ClaimId {
    /// The id of `client`'s attempt `serial`; both must come from a random source.
    pub const fn new(client: u64, serial: u64) -> ClaimId {
        ClaimId { client, serial }
    }

    /// The half that every claim of one client shares.
    pub const fn client(self) -> u64 {
        self.client
    }

    /// Returns the text that `Display` writes, in ASCII.
    pub fn digits(self) -> [u8; 32] {
        // Each lock encodes its id twice, and a format string would take several times as long.
        let mut digits = [0; 32];
        let bytes = ((u128::from(self.client) << 64) | u128::from(self.serial)).to_be_bytes();
        for (byte, pair) in bytes.into_iter().zip(digits.as_chunks_mut().0) {
            *pair = HEX_PAIRS[usize::from(byte)];
        }
        digits
    }

    /// The half that is unique to this attempt.
    pub const fn serial(self) -> u64 {
        self.serial
    }
}

/// 32 lower-case hexadecimal digits, the client's half first. This is also the wire format.
impl fmt::Display for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(core::str::from_utf8(&self.digits()).expect("digits are ASCII"))
    }
}

impl fmt::Debug for ClaimId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ClaimId {
    type Err = ParseClaimIdError;

    /// Accepts only the exact format that `Display` writes.
    fn from_str(text: &str) -> Result<ClaimId, ParseClaimIdError> {
        let invalid = || ParseClaimIdError(String::from(text));
        let is_valid =
            text.len() == 32 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        if !is_valid {
            return Err(invalid());
        }

        let parse_half = |digits| u64::from_str_radix(digits, 16).map_err(|_| invalid());
        Ok(ClaimId::new(
            parse_half(&text[..16])?,
            parse_half(&text[16..])?,
        ))
    }
}

/// The error for text that is not a valid claim id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseClaimIdError(String);

impl fmt::Display for ParseClaimIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a claim id must be 32 lower-case hexadecimal digits, got {:?}",
            self.0
        )
    }
}

impl core::error::Error for ParseClaimIdError {}

/// The sequence number of a request. It increases by one with each request of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReqNo(pub u32);

/// The permits that a claim requests: `permits` out of the resource's `capacity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PermitRequest {
    permits: u32,
    capacity: u32,
}

impl PermitRequest {
    /// One permit out of one: a mutex.
    pub const MUTEX: PermitRequest = PermitRequest {
        permits: 1,
        capacity: 1,
    };

    /// The capacity of every read-write lock, in all versions: the maximum number of readers.
    pub const READERS: u32 = 1 << 16;

    /// In a renewal, keeps all permits that the claim holds. A renewal can only reduce them, so
    /// this requests the maximum.
    pub const AS_HELD: PermitRequest = PermitRequest {
        permits: u32::MAX,
        capacity: u32::MAX,
    };

    /// `permits` of `capacity`; `None` unless 1 ≤ permits ≤ capacity.
    pub const fn new(permits: u32, capacity: u32) -> Option<PermitRequest> {
        if permits == 0 || permits > capacity {
            return None;
        }
        Some(PermitRequest { permits, capacity })
    }

    /// The number of permits requested.
    pub const fn permits(self) -> u32 {
        self.permits
    }

    /// The total number of permits of the resource.
    pub const fn capacity(self) -> u32 {
        self.capacity
    }

    /// True if no other claim can hold at the same time.
    pub const fn is_exclusive(self) -> bool {
        self.permits == self.capacity
    }

    /// The number of permits that the claim gets if the capacity in use is `capacity`. An exclusive
    /// claim gets all of them. So does a semaphore's claim while a read-write lock is in use,
    /// because as a reader it would have no limit.
    pub const fn permits_of(self, capacity: u32) -> u32 {
        let is_among_readers =
            capacity == PermitRequest::READERS && self.capacity != PermitRequest::READERS;
        let gets_all = self.is_exclusive() || is_among_readers || self.permits > capacity;
        if gets_all { capacity } else { self.permits }
    }

    /// True for a non-exclusive semaphore claim on a read-write lock, and for a reader on a
    /// semaphore. If such a claim is next when the last holder leaves, its own capacity applies.
    pub const fn is_other_kind(self, capacity: u32) -> bool {
        !self.is_exclusive()
            && (self.capacity == PermitRequest::READERS) != (capacity == PermitRequest::READERS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::ToString;

    #[test]
    fn claim_id_round_trips_through_text() {
        let id = ClaimId::new(0xdead_beef, 7);
        assert_eq!(id.to_string(), "00000000deadbeef0000000000000007");
        assert_eq!(id.to_string().parse(), Ok(id));
    }

    #[test]
    fn malformed_claim_ids_are_rejected() {
        for text in [
            "",
            "00000000DEADBEEF0000000000000007",
            "+0000000deadbeef0000000000000007",
            "ééééééééééééééé12",
        ] {
            assert!(text.parse::<ClaimId>().is_err(), "{text}");
        }
    }

    #[test]
    fn permits_never_exceed_capacity() {
        assert_eq!(PermitRequest::new(0, 1), None);
        assert_eq!(PermitRequest::new(2, 1), None);
        assert_eq!(PermitRequest::new(1, 1), Some(PermitRequest::MUTEX));
    }

    #[test]
    fn permits_adapt_to_capacity_in_use() {
        let permits_of = |permits, capacity, in_use| {
            PermitRequest::new(permits, capacity)
                .unwrap()
                .permits_of(in_use)
        };

        assert_eq!(
            [
                permits_of(1, 5, 10),
                permits_of(3, 5, 2),
                permits_of(5, 5, 10),
                permits_of(5, 5, 2)
            ],
            [1, 2, 10, 2]
        );
        assert_eq!(PermitRequest::MUTEX.permits_of(1 << 16), 1 << 16);
        assert_eq!(
            [permits_of(1, 2, 1 << 16), permits_of(1, 1 << 16, 2)],
            [1 << 16, 1],
            "a semaphore keeps its limit"
        );
        assert!(
            PermitRequest::AS_HELD.is_exclusive(),
            "engines use this to recognise a mutex"
        );
    }
}
