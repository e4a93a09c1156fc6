//! The Redis protocol: commands in, RESP3 replies out.

use std::io::Write;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Resp {
    Nil,
    Status(String),
    Int(i64),
    Bulk(String),
    List(Vec<Resp>),
    Push(Vec<Resp>),
    Error(String),
}

pub(super) fn ok() -> Resp {
    Resp::Status("OK".to_owned())
}

pub(super) fn bulk(text: impl ToString) -> Resp {
    Resp::Bulk(text.to_string())
}

pub(super) fn error(text: impl ToString) -> Resp {
    Resp::Error(text.to_string())
}

impl Resp {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        // Writing to a vector cannot fail.
        let _ = match self {
            Resp::Nil => write!(out, "_\r\n"),
            Resp::Status(text) => write!(out, "+{text}\r\n"),
            Resp::Int(number) => write!(out, ":{number}\r\n"),
            Resp::Bulk(text) => write!(out, "${}\r\n{text}\r\n", text.len()),
            Resp::Error(text) => write!(out, "-{}\r\n", text.replace('\n', " ")),
            Resp::List(items) => write!(out, "*{}\r\n", items.len()),
            Resp::Push(items) => write!(out, ">{}\r\n", items.len()),
        };
        if let Resp::List(items) | Resp::Push(items) = self {
            items.iter().for_each(|item| item.encode(out));
        }
    }
}

/// Removes the first command from `input`. `None` if it has not arrived completely.
pub(super) fn take_command(input: &mut Vec<u8>) -> Option<Vec<String>> {
    let (count, mut offset) = read_length(input, 0)?;
    let mut args = Vec::with_capacity(count);
    for _ in 0..count {
        let (size, start) = read_length(input, offset)?;
        offset = start + size + 2;
        let arg = input.get(start..offset)?[..size].to_vec();
        args.push(String::from_utf8(arg).expect("the library sends only text"));
    }
    input.drain(..offset);
    Some(args)
}

/// Reads a line such as `*3` or `$5`. Returns its number, and the offset of the next line.
fn read_length(input: &[u8], offset: usize) -> Option<(usize, usize)> {
    let end = offset
        + input
            .get(offset..)?
            .iter()
            .position(|byte| *byte == b'\n')?;
    Some((
        str::from_utf8(&input[offset + 1..end - 1])
            .ok()?
            .parse()
            .ok()?,
        end + 1,
    ))
}
