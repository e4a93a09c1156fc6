//! How `top` exits or is suspended, and restores the terminal.

use super::terminal::size;
use super::*;
use rustix::termios::tcsetwinsize;
use std::sync::Arc;

#[test]
fn signals_restore_terminal() {
    let dir = TestDir::new();
    acquire(&dir, "a");

    for (signal, expected) in [("TERM", 143), ("INT", 130), ("HUP", 129), ("QUIT", 131)] {
        let mut terminal = Terminal::start(top(&dir));
        terminal.expect_text("1 held");
        assert!(!terminal.is_cooked());
        assert!(
            terminal
                .captured
                .lock()
                .unwrap()
                .parser
                .screen()
                .alternate_screen()
        );
        terminal.process.signal(signal);
        assert_eq!(terminal.wait().code(), Some(expected), "{signal}");
    }
}

#[test]
fn exits_on_signal_while_terminal_output_is_blocked() {
    let dir = TestDir::new();
    acquire(&dir, "a");

    let mut terminal = Terminal::with_size(top(&dir), (200, 250));
    terminal.expect_text("1 held");

    // Holding this mutex stops the reader thread. Each resize redraws the whole screen.
    let captured = Arc::clone(&terminal.captured);
    let guard = captured.lock().unwrap();
    for i in 0..200 {
        tcsetwinsize(&*terminal.pty, size(200, 250 - i % 2)).unwrap();
        std::thread::sleep(Duration::from_millis(5));
    }
    terminal.process.signal("TERM");
    assert_eq!(terminal.process.wait().code(), Some(143));
    assert!(terminal.is_cooked());

    drop(guard);
    terminal.hang_up();
    let bytes = captured.lock().unwrap().bytes.clone();
    assert!(
        !String::from_utf8_lossy(&bytes).contains("\x1b[?1049l"),
        "the terminal's output was never blocked"
    );
}

#[test]
fn exits_when_terminal_closes_even_if_sighup_is_ignored() {
    let dir = TestDir::new();
    acquire(&dir, "a");
    let terminal = Terminal::start(top(&dir));
    terminal.expect_text("1 held");
    assert!(!terminal.hang_up().wait().success());
    let terminal = Terminal::start(bash(&dir, &["-c", "trap '' HUP; exec \"$LEASEHOLD\" top"]));
    terminal.expect_text("1 held");
    assert_eq!(terminal.hang_up().wait().code(), Some(69));
}

#[test]
fn ctrl_z_suspends_and_fg_redraws() {
    let dir = TestDir::new();
    acquire(&dir, "order:1");
    let mut terminal = Terminal::start(bash(&dir, &["-i"]));

    terminal.press("bind 'set enable-bracketed-paste off'; $LEASEHOLD top --every 200ms\r");
    terminal.expect_text("1 held");

    terminal.press("\x1a");
    terminal.expect_text("Stopped");

    terminal.press("stty -a | grep -o -- '-*icanon'; echo in''between\r");
    let text = terminal.expect_text("inbetween");
    assert!(text.lines().any(|line| line == "icanon"), "{text}");
    assert!(
        !terminal
            .captured
            .lock()
            .unwrap()
            .parser
            .screen()
            .alternate_screen()
    );

    terminal.press("fg\r");
    terminal.expect_text("1 held");

    terminal.press("q");
    // `leasehold top` may still read keys that are pressed before the prompt.
    let has_prompt = |text: &str| {
        text.lines()
            .rfind(|line| !line.trim().is_empty())
            .is_some_and(|line| line.trim() == "$")
    };
    terminal.expect("the shell", |text| {
        text.contains("inbetween") && !text.contains("1 held") && has_prompt(text)
    });
    terminal.press("echo code $?\r");
    terminal.expect_text("code 0");
}
