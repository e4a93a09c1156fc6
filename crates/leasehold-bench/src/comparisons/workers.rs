//! The client processes of a comparison, and the protocol that they speak in every language.
//!
//! A worker first prints the name of the library that it compares Leasehold with. Then it reads
//! requests until its input closes, one per line: `CONTENDER URL MILLISECONDS NAME...`. For each
//! name, one caller acquires and releases that lock until the time is over. Connections stay open.
//!
//! The response is a line of JSON with a list for each caller, and in it
//! `[requested, granted, released]` for each hold, optionally followed by the token. Times are
//! nanoseconds of a monotonic clock, which the workers of a case must share.

use super::plan::{Case, Contender};
use super::sample::Hold;
use crate::Error;
use crate::contenders::USUAL_POLL_INTERVAL;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// The workers of one comparison. They start when a case first needs them.
pub struct Workers {
    command: Command,
    running: Vec<Worker>,
    /// The first line of a worker.
    pub library: String,
}

impl Workers {
    pub fn new(command: Command) -> Workers {
        Workers {
            command,
            running: Vec::new(),
            library: String::new(),
        }
    }

    /// Runs `case` once. Returns the holds of each caller.
    pub fn run(
        &mut self,
        contender: Contender,
        url: &str,
        case: &Case,
    ) -> Result<Vec<Vec<Hold>>, Error> {
        while self.running.len() < case.processes {
            let worker = Worker::start(&mut self.command)?;
            self.library = worker.read_line()?;
            self.running.push(worker);
        }

        let request = format!(
            "{} {url} {} {}\n",
            serde_json::to_string(&contender)?.trim_matches('"'),
            case.duration.as_millis(),
            case.names().join(" ")
        );
        let workers = &mut self.running[..case.processes];
        // Processes that start together would poll together, which real ones do not.
        let spacing = USUAL_POLL_INTERVAL.div_f64(case.processes as f64);
        let started = Instant::now();
        for (index, worker) in (0..).zip(workers.iter_mut()) {
            thread::sleep((spacing * index).saturating_sub(started.elapsed()));
            let stdin = worker.child.stdin.as_mut().ok_or("stdin is piped")?;
            stdin.write_all(request.as_bytes())?;
        }

        let mut callers = Vec::new();
        for worker in workers {
            callers.extend(serde_json::from_str::<Vec<Vec<Hold>>>(
                &worker.read_line()?,
            )?);
        }
        Ok(callers)
    }
}

/// A child process, which is killed on drop.
pub struct Worker {
    child: Child,
    lines: Receiver<String>,
}

impl Worker {
    pub fn start(command: &mut Command) -> Result<Worker, Error> {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let program = command.get_program().display();
        let mut child = spawned.map_err(|error| format!("cannot start {program}: {error}"))?;

        let stdout = BufReader::new(child.stdout.take().ok_or("stdout is piped")?);
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            stdout
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        Ok(Worker { child, lines })
    }

    fn read_line(&self) -> Result<String, &'static str> {
        self.lines
            .recv_timeout(RESPONSE_TIMEOUT)
            .map_err(|error| match error {
                RecvTimeoutError::Timeout => "a worker does not respond",
                RecvTimeoutError::Disconnected => "a worker exited early; see its stderr",
            })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Errors are expected if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
