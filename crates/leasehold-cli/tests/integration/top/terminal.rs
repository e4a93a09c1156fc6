//! Runs a command on a pseudo-terminal, and reads its screen.

use crate::support::{Process, open_pty, wait_for};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::pty::ptsname;
use rustix::termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize};
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::num::NonZeroU16;
use std::os::fd::OwnedFd;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use vt100::Parser;

/// A pseudo-terminal, its captured output, and the process that runs on it.
pub struct Terminal {
    pub pty: Arc<File>,
    tty: OwnedFd,
    pub captured: Arc<Mutex<Captured>>,
    pub process: Process,
    is_closed: Arc<AtomicBool>,
    reader: JoinHandle<()>,
}

pub struct Captured {
    pub bytes: Vec<u8>,
    pub parser: Parser,
}

impl Terminal {
    pub fn start(command: Command) -> Terminal {
        Terminal::with_size(command, (24, 140))
    }

    /// Starts the command as the leader of a session on this terminal.
    pub fn with_size(command: Command, (rows, columns): (u16, u16)) -> Terminal {
        let terminal = open_pty();
        tcsetwinsize(&terminal, size(rows, columns)).unwrap();
        let name = ptsname(&terminal, Vec::new())
            .unwrap()
            .into_string()
            .unwrap();
        let tty = OwnedFd::from(
            OpenOptions::new()
                .read(true)
                .write(true)
                .open(name)
                .unwrap(),
        );
        let mut leader = Command::new("setsid");
        leader
            .arg("--ctty")
            .arg(command.get_program())
            .args(command.get_args());
        for (key, value) in command.get_envs() {
            match value {
                Some(value) => leader.env(key, value),
                None => leader.env_remove(key),
            };
        }
        leader
            .current_dir(command.get_current_dir().unwrap())
            .env("TERM", "xterm-256color");
        let clone = || tty.try_clone().unwrap();
        let process = Process(
            leader
                .stdin(clone())
                .stdout(clone())
                .stderr(clone())
                .spawn()
                .unwrap(),
        );
        let pty = Arc::new(File::from(terminal));
        let captured = Arc::new(Mutex::new(Captured {
            bytes: Vec::new(),
            parser: Parser::new(non_zero(rows), non_zero(columns), 0),
        }));
        let is_closed = Arc::new(AtomicBool::new(false));
        let reader_pty = Arc::clone(&pty);
        let sink = Arc::clone(&captured);
        let closed = Arc::clone(&is_closed);
        let reader = std::thread::spawn(move || read_output(&reader_pty, &sink, &closed));
        Terminal {
            pty,
            tty,
            captured,
            process,
            is_closed,
            reader,
        }
    }

    /// Closes the terminal, as closing its window would.
    pub fn hang_up(self) -> Process {
        self.is_closed.store(true, Ordering::Release);
        self.reader.join().unwrap();
        self.process
    }

    pub fn press(&mut self, keys: &str) {
        (&*self.pty).write_all(keys.as_bytes()).unwrap();
    }

    pub fn resize(&self, rows: u16, columns: u16) {
        let mut captured = self.captured.lock().unwrap();
        captured
            .parser
            .screen_mut()
            .set_size(non_zero(rows), non_zero(columns));
        tcsetwinsize(&*self.pty, size(rows, columns)).unwrap();
    }

    pub fn text(&self) -> String {
        self.captured.lock().unwrap().parser.screen().contents()
    }

    /// Waits until the screen meets a condition.
    pub fn expect(&self, description: &str, condition: impl Fn(&str) -> bool) -> String {
        let started = std::time::Instant::now();
        loop {
            let text = self.text();
            if condition(&text) {
                return text;
            }
            assert!(
                started.elapsed() < crate::support::STEP_TIMEOUT,
                "timed out waiting for {description} on the screen:\n{text}"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub fn expect_text(&self, expected: &str) -> String {
        self.expect(expected, |text| text.contains(expected))
    }

    pub fn bytes(&self) -> Vec<u8> {
        self.captured.lock().unwrap().bytes.clone()
    }

    pub fn is_cooked(&self) -> bool {
        let modes = tcgetattr(&self.tty).unwrap().local_modes;
        modes.contains(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG)
    }

    pub fn is_restored(&self) -> bool {
        let captured = self.captured.lock().unwrap();
        let screen = captured.parser.screen();
        self.is_cooked() && !screen.alternate_screen() && !screen.hide_cursor()
    }

    /// Waits until the process has exited and the terminal is restored.
    pub fn wait(&mut self) -> std::process::ExitStatus {
        let status = self.process.wait();
        wait_for("the terminal to be restored", || {
            self.is_restored().then_some(())
        });
        status
    }
}

pub fn size(rows: u16, columns: u16) -> Winsize {
    Winsize {
        ws_row: rows,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    }
}

pub fn non_zero(count: u16) -> NonZeroU16 {
    NonZeroU16::new(count.max(1)).unwrap()
}

fn read_output(mut terminal: &File, captured: &Mutex<Captured>, is_closed: &AtomicBool) {
    let mut bytes = [0; 4096];
    while !is_closed.load(Ordering::Acquire) {
        let timeout = Timespec {
            tv_sec: 0,
            tv_nsec: 50_000_000,
        };
        if poll(&mut [PollFd::new(terminal, PollFlags::IN)], Some(&timeout)).unwrap_or(0) == 0 {
            continue;
        }
        let Ok(count @ 1..) = terminal.read(&mut bytes) else {
            return;
        };
        let mut captured = captured.lock().unwrap();
        captured.bytes.extend_from_slice(&bytes[..count]);
        captured.parser.process(&bytes[..count]);
    }
}
