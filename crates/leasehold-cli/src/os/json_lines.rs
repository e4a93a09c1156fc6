//! The framing of messages between the CLI's processes: one line of JSON each.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Encodes a message as a line.
pub fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("strings and numbers always serialise");
    line.push(b'\n');
    line
}

/// Removes the next message from the buffer and decodes it. Skips invalid lines.
pub fn decode_next<T: DeserializeOwned>(received: &mut Vec<u8>) -> Option<T> {
    while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
        let line: Vec<u8> = received.drain(..=end).collect();
        if let Ok(message) = serde_json::from_slice(&line) {
            return Some(message);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_decode_in_order_and_partial_line_is_kept() {
        let mut received = [
            encode(&"a\nb"),
            b"no JSON\n".to_vec(),
            encode(&"c"),
            b"\"d".to_vec(),
        ]
        .concat();
        assert_eq!(
            decode_next::<String>(&mut received).as_deref(),
            Some("a\nb")
        );
        assert_eq!(decode_next::<String>(&mut received).as_deref(), Some("c"));
        assert_eq!(decode_next::<String>(&mut received), None);
        received.extend(b"\"\n");
        assert_eq!(decode_next::<String>(&mut received).as_deref(), Some("d"));
    }
}
