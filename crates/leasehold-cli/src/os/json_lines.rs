//! The messages between the processes of this program: one line of JSON each.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns a message as a line.
pub fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("texts and numbers always serialise");
    line.push(b'\n');
    line
}

/// Takes the next message out of the bytes that have arrived. Skips lines that are none.
pub fn next<T: DeserializeOwned>(received: &mut Vec<u8>) -> Option<T> {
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
    fn messages_are_read_in_order_and_a_part_of_one_is_kept() {
        let mut received =
            [line(&"a\nb"), b"no JSON\n".to_vec(), line(&"c"), b"\"d".to_vec()].concat();
        assert_eq!(next::<String>(&mut received).as_deref(), Some("a\nb"));
        assert_eq!(next::<String>(&mut received).as_deref(), Some("c"));
        assert_eq!(next::<String>(&mut received), None);
        received.extend(b"\"\n");
        assert_eq!(next::<String>(&mut received).as_deref(), Some("d"));
    }
}
