//! Sets up the terminal for full-screen output, and restores it on return, error and panic.

use ratatui::backend::{Backend, CrosstermBackend};
use ratatui::buffer::{Buffer, Cell};
use ratatui::crossterm::cursor::{Hide, Show};
use ratatui::crossterm::style::ResetColor;
use ratatui::crossterm::terminal::{
    EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode,
};
use ratatui::crossterm::{execute, queue};
use ratatui::layout::{Position, Rect, Size};
use ratatui::text::Span;
use std::io::{self, BufWriter, Stdout, Write, stdout};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

/// True while the terminal is in raw mode and shows the alternate screen.
static IS_ACTIVE: AtomicBool = AtomicBool::new(false);

/// The terminal with an alternate screen, which is left when this is dropped.
///
/// This replaces `ratatui::Terminal`, which panics when it is dropped on a closed terminal, and
/// cannot redraw a whole row.
pub struct Screen {
    backend: CrosstermBackend<BufWriter<Stdout>>,
    shown: Buffer,
    next: Buffer,
}

impl Screen {
    /// Takes over the terminal.
    ///
    /// # Errors
    /// Errors of the operating system. The terminal is then restored.
    pub fn enter() -> io::Result<Screen> {
        restore_on_panic();
        enter()?;

        let backend = CrosstermBackend::new(BufWriter::with_capacity(1 << 16, stdout()));
        Ok(Screen {
            backend,
            shown: Buffer::default(),
            next: Buffer::default(),
        })
    }

    /// Draws the differences from the previous frame.
    ///
    /// # Errors
    /// Errors of the terminal, for example if it was closed.
    pub fn draw(&mut self, paint: impl FnOnce(&mut Buffer)) -> io::Result<()> {
        // A terminal that does not know its size, such as a serial line, reports a size of zero.
        let size = Some(self.backend.size()?)
            .filter(|size| size.width > 0 && size.height > 0)
            .unwrap_or(Size::new(80, 24));
        let area = Rect::from((Position::ORIGIN, size));
        if self.shown.area != area {
            self.backend.clear()?;
            self.shown = Buffer::empty(area);
        }

        self.next.resize(area);
        self.next.reset();
        paint(&mut self.next);

        invalidate_wide_rows(&mut self.shown, &self.next);
        self.backend.draw(self.shown.diff(&self.next).into_iter())?;
        Backend::flush(&mut self.backend)?;

        std::mem::swap(&mut self.shown, &mut self.next);
        Ok(())
    }

    /// Takes over the terminal again after a restore or another program, and forces a full redraw.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn reenter(&mut self) -> io::Result<()> {
        // Another program may have changed the terminal's modes. crossterm enables raw mode only if
        // it believes it to be off, so disable it first.
        restore_modes();
        self.shown = Buffer::default();
        enter()
    }
}

/// Forces a full redraw of changed rows that had wide characters. If one half of a wide character
/// is overwritten, terminals differ in how they show the other half.
fn invalidate_wide_rows(shown: &mut Buffer, next: &Buffer) {
    let width = usize::from(shown.area.width).max(1);
    for (old, new) in shown
        .content
        .chunks_mut(width)
        .zip(next.content.chunks(width))
    {
        let is_wide =
            |cell: &Cell| !cell.symbol().is_ascii() && Span::raw(cell.symbol()).width() > 1;
        if old != new && old.iter().any(is_wide) {
            old.fill(Cell::new("?"));
            for (old, new) in old.iter_mut().zip(new) {
                // This makes the cell differ from any new one.
                old.modifier = !new.modifier;
            }
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore();
    }
}

/// Restores the terminal, if the screen is active.
pub fn restore() {
    if IS_ACTIVE.swap(false, Ordering::AcqRel) {
        let _ = execute!(stdout(), ResetColor, LeaveAlternateScreen, Show);
        let _ = disable_raw_mode();
    }
}

/// Leaves raw mode. This works even if the terminal accepts no more output.
pub fn restore_modes() {
    if IS_ACTIVE.load(Ordering::Acquire) {
        let _ = disable_raw_mode();
    }
}

fn enter() -> io::Result<()> {
    enable_raw_mode()?;
    IS_ACTIVE.store(true, Ordering::Release);

    let mut out = stdout();
    let entered = queue!(out, EnterAlternateScreen, Hide).and_then(|()| out.flush());
    if entered.is_err() {
        restore();
    }
    entered
}

/// Restores the terminal before a panic is printed. A panic in another thread exits the process.
fn restore_on_panic() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        let main_thread = std::thread::current().id();
        std::panic::set_hook(Box::new(move |info| {
            let was_active = IS_ACTIVE.load(Ordering::Acquire);
            restore();
            previous_hook(info);
            if was_active && std::thread::current().id() != main_thread {
                std::process::exit(101);
            }
        }));
    });
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn row_that_had_wide_character_is_fully_redrawn() {
        let mut shown = Buffer::with_lines(["鎖abc", "鎖abc", "abcde"]);
        let next = Buffer::with_lines(["xyabc", "鎖abc", "abxde"]);
        invalidate_wide_rows(&mut shown, &next);
        let drawn: Vec<(u16, u16)> = shown
            .diff(&next)
            .into_iter()
            .map(|(x, y, _)| (x, y))
            .collect();
        assert_eq!(drawn, [(0, 0), (1, 0), (2, 0), (3, 0), (4, 0), (2, 2)]);
    }
}

/// These tests need `setsid`, a program of util-linux.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod terminal_tests {
    use super::*;
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    use rustix::termios::{LocalModes, tcgetattr};
    use std::fs::{File, OpenOptions};
    use std::io::Read;
    use std::os::fd::OwnedFd;
    use std::process::{Command, Stdio};

    /// Set in the child process that runs on the terminal. It names the thread that panics.
    const PANIC_ENV: &str = "LEASEHOLD_TEST_PANIC";
    const TEST: &str =
        "commands::top::screen::terminal_tests::any_panic_restores_terminal_before_printing";

    fn panic_on_screen(thread: &str) {
        let mut screen = Screen::enter().unwrap();
        screen
            .draw(|buffer| buffer.set_string(0, 0, "shown", ratatui::style::Style::new()))
            .unwrap();
        if thread == "main" {
            panic!("test panic");
        }
        std::thread::spawn(|| panic!("test panic"));
        std::thread::park();
    }

    /// Reads up to an end marker, since Linux may drop unread output once the child side closes.
    fn read_output(mut terminal: File, tty: OwnedFd) -> String {
        const END: &str = "the end of the text";
        File::from(tty).write_all(END.as_bytes()).unwrap();
        let mut text = Vec::new();
        let mut chunk = [0; 4096];
        while !text.ends_with(END.as_bytes()) {
            let count = terminal.read(&mut chunk).unwrap();
            text.extend_from_slice(&chunk[..count]);
        }
        String::from_utf8_lossy(&text).into_owned()
    }

    #[test]
    fn any_panic_restores_terminal_before_printing() {
        if let Ok(thread) = std::env::var(PANIC_ENV) {
            return panic_on_screen(&thread);
        }

        for thread in ["main", "other"] {
            let terminal =
                openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
            grantpt(&terminal).unwrap();
            unlockpt(&terminal).unwrap();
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
            let stdio = || Stdio::from(tty.try_clone().unwrap());
            let mut child = Command::new("setsid");
            child
                .arg("--ctty")
                .arg(std::env::current_exe().unwrap())
                .args([TEST, "--exact", "--nocapture"]);
            child
                .env(PANIC_ENV, thread)
                .env("RUST_BACKTRACE", "0")
                .stdin(stdio())
                .stdout(stdio())
                .stderr(stdio());

            let status = child.spawn().unwrap().wait().unwrap();
            assert_eq!(status.code(), Some(101), "{thread}");

            let modes = tcgetattr(&tty).unwrap().local_modes;
            assert!(
                modes.contains(LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG),
                "{thread}"
            );

            let output = read_output(File::from(terminal), tty);
            let find = |text: &str| {
                output
                    .find(text)
                    .unwrap_or_else(|| panic!("{thread}: no {text:?} in {output:?}"))
            };
            let order = [
                find("\x1b[?1049h"),
                find("shown"),
                find("\x1b[?1049l"),
                find("\x1b[?25h"),
                find("test panic"),
            ];
            assert!(order.is_sorted(), "{thread}: {order:?}");
        }
    }
}
