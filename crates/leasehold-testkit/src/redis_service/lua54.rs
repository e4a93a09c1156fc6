//! Runs Redis scripts on the system's `lua5.4`, and sends their commands to a real server.

use super::resp::{Args, Backend, bulk_strings, encode, read_value};
use crate::tool::Tool;
use std::io::{self, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// A `lua5.4` process that is killed on drop.
pub struct Interpreter {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Interpreter {
    pub fn start() -> Interpreter {
        Tool::Lua.require();
        let mut lua = Command::new("lua5.4");
        lua.arg("-e")
            .arg(format!("\n{}", include_str!("interpreter.lua")));
        let spawned = lua.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process = spawned.unwrap_or_else(|error| panic!("cannot run lua5.4: {error}"));
        let input = process.stdin.take().unwrap();
        let output = process.stdout.take().unwrap();
        Interpreter {
            process,
            input,
            output: BufReader::new(output),
        }
    }

    /// Executes an `EVAL` command, and returns its encoded reply.
    pub fn eval(&mut self, args: &Args, server: &Backend) -> io::Result<Vec<u8>> {
        self.input.write_all(&encode(args))?;
        loop {
            let mut command = bulk_strings(&read_value(&mut self.output)?)?;
            if command[0] == b"RETURN" {
                return Ok(command.remove(1));
            }
            self.input.write_all(&server.request(&command)?)?;
        }
    }
}

impl Drop for Interpreter {
    fn drop(&mut self) {
        // The process may have exited with an error.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
