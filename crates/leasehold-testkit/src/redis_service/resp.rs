//! Splits a stream into RESP values, and relays requests to a server.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

/// A command name, followed by its arguments.
pub type Args = Vec<Vec<u8>>;

/// One client's connection to a server. Pushed messages go straight to that client.
pub struct Backend {
    server: TcpStream,
    replies: Receiver<Vec<u8>>,
}

impl Backend {
    pub fn connect(port: u16, client: &TcpStream) -> io::Result<Backend> {
        let server = TcpStream::connect(("127.0.0.1", port))?;
        server.set_nodelay(true)?;
        let mut reader = BufReader::new(server.try_clone()?);
        let mut client = client.try_clone()?;
        let (sender, replies) = channel();
        thread::spawn(move || {
            while let Ok(value) = read_value(&mut reader) {
                // `>` starts a push, whose first item follows at offset 4. The confirmation of a
                // subscription is a push too, but counts as the reply to its command.
                let is_message = value.starts_with(b">")
                    && !value[4..].starts_with(b"$9\r\nsubscribe")
                    && !value[4..].starts_with(b"$11\r\nunsubscribe");
                // If the client is gone, its own thread notices.
                if is_message {
                    let _ = client.write_all(&value);
                } else {
                    let _ = sender.send(value);
                }
            }
        });
        Ok(Backend { server, replies })
    }

    /// Sends a command, and returns its encoded reply.
    pub fn request(&self, args: &Args) -> io::Result<Vec<u8>> {
        self.send(args)?;
        self.receive()
    }

    pub fn send(&self, args: &Args) -> io::Result<()> {
        (&self.server).write_all(&encode(args))
    }

    pub fn receive(&self) -> io::Result<Vec<u8>> {
        self.replies.recv().map_err(io::Error::other)
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        // The server may be gone.
        let _ = self.server.shutdown(Shutdown::Both);
    }
}

pub fn encode(args: &Args) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    }
    bytes
}

/// Reads one value, and returns it still encoded.
pub fn read_value(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    reader.read_until(b'\n', &mut value)?;
    let (&kind, rest) = value.split_first().ok_or(io::ErrorKind::UnexpectedEof)?;
    let Ok(count) = String::from_utf8_lossy(rest).trim().parse::<usize>() else {
        return Ok(value);
    };
    match kind {
        b'$' | b'=' => {
            let start = value.len();
            value.resize(start + count + 2, 0);
            reader.read_exact(&mut value[start..])?;
        }
        b'*' | b'>' | b'~' | b'%' => {
            for _ in 0..count * if kind == b'%' { 2 } else { 1 } {
                value.extend(read_value(reader)?);
            }
        }
        _ => {}
    }
    Ok(value)
}

/// Decodes an array of bulk strings.
pub fn bulk_strings(mut array: &[u8]) -> io::Result<Args> {
    array.skip_until(b'\n')?;
    let mut args = Args::new();
    while !array.is_empty() {
        let value = read_value(&mut array)?;
        let mut arg = value.as_slice();
        arg.skip_until(b'\n')?;
        args.push(arg[..arg.len() - 2].to_vec());
    }
    Ok(args)
}
