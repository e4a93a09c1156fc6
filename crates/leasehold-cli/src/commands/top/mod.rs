//! `leasehold top`: all locks of a store, live on a terminal.
//!
//! Three threads send events to one channel: the store's `poller`, the keyboard, and signals. The
//! main loop applies them to the `model`, and lets `view` draw it on the `screen`.

mod columns;
mod model;
mod poller;
mod screen;
mod view;

use crate::args::Top;
use crate::monitor::{Progress, Snapshot};
use crate::os::signals::{self, ReceivedSignal};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stderr::printable;
use crate::store::Store;
use leasehold::ResourceName;
use model::{KeyEffect, Model};
use poller::{Poller, PollerConfig};
use ratatui::crossterm::event;
use screen::Screen;
use std::io::{self, IsTerminal};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;
use view::ScreenContext;

/// How long to wait for the first poll, so that its error can be printed on the normal screen.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_millis(300);

const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a termination signal waits for a terminal that accepts no output.
const TERMINAL_TIMEOUT: Duration = Duration::from_secs(1);

const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// An event for the main loop.
pub enum Event {
    /// The result of a poll.
    Polled(Snapshot),
    /// The progress of a slow poll.
    Listing(Progress),
    /// A poll failed: its start time, and the error message.
    Failed(Duration, String),
    /// The store rejects the client, or its URL is invalid, so retries cannot succeed.
    Fatal(Fault),
    /// A key press, or a resize of the terminal.
    Input(event::Event),
    /// A signal.
    Signal(ReceivedSignal),
    /// The terminal cannot be read any more.
    TerminalGone(io::Error),
}

/// Shows the locks until the user quits.
pub fn top(args: Top) -> Result<Code, Fault> {
    require_terminal()?;
    let store = Store::choose(&args.store.to_options())?;

    // Signals are blocked before any thread is started, so that they interrupt none.
    signals::block(&signals::TERMINAL_RESET).map_err(os_fault)?;

    let start = Instant::now();
    let (sender, events) = mpsc::channel();
    read_signals(sender.clone()).map_err(os_fault)?;

    let context = ScreenContext {
        store: format!("{store:?}"),
        clock: String::new(),
        now: Duration::ZERO,
        colours: std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()),
    };

    let expected = watch::Sender::default();
    let config = PollerConfig {
        store,
        interval: args.every,
        start,
        expected: expected.subscribe(),
        sender: sender.clone(),
    };
    let poller = Poller::start(config).map_err(os_fault)?;

    let mut app = App {
        model: Model::new(args.every),
        context,
        start,
        poller,
        expected,
    };

    let result = app.run(&events, sender);
    app.poller.stop(DISCONNECT_TIMEOUT);
    result
}

fn require_terminal() -> Result<(), Fault> {
    let fail = |reason: &str| {
        Err(Fault::usage(format!(
            "top needs a terminal, but {reason}; use `leasehold list --json`, or `watch leasehold list`"
        )))
    };

    if !io::stdout().is_terminal() {
        return fail("stdout is not one");
    }
    if !io::stdin().is_terminal() {
        return fail("stdin is not one");
    }
    if std::env::var_os("TERM").is_some_and(|term| term == "dumb") {
        return fail("TERM=dumb does not support cursor movement");
    }

    Ok(())
}

struct App {
    model: Model,
    context: ScreenContext,
    start: Instant,
    poller: Poller,
    /// See [`PollerConfig::expected`].
    expected: watch::Sender<Vec<ResourceName>>,
}

impl App {
    fn run(&mut self, events: &Receiver<Event>, sender: Sender<Event>) -> Result<Code, Fault> {
        if let Ok(event) = events.recv_timeout(FIRST_POLL_TIMEOUT)
            && let Some(result) = self.handle(event, None)
        {
            return result;
        }

        let mut screen = Screen::enter().map_err(os_fault)?;
        read_keys(sender).map_err(os_fault)?;

        loop {
            self.draw(&mut screen).map_err(terminal_gone)?;

            // Without events, redraw at each full second since the start, so that the clock ticks
            // evenly.
            let since_tick = Duration::from_nanos(self.start.elapsed().subsec_nanos().into());
            let Ok(first) = events.recv_timeout(REDRAW_INTERVAL.saturating_sub(since_tick)) else {
                continue;
            };

            // All pending events are handled before one redraw.
            for event in std::iter::once(first).chain(events.try_iter()) {
                if let Some(result) = self.handle(event, Some(&mut screen)) {
                    return result;
                }
            }
        }
    }

    fn draw(&mut self, screen: &mut Screen) -> io::Result<()> {
        self.context.now = self.start.elapsed();
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        // These bytes of an RFC 3339 timestamp are `HH:MM:SS`.
        self.context.clock = now
            .get(11..19)
            .map_or(now.clone(), |time| format!("{time} UTC"));
        screen.draw(|buffer| view::draw(buffer, &mut self.model, &self.context))
    }

    /// Handles an event. Returns the result if `top` exits.
    fn handle(&mut self, event: Event, screen: Option<&mut Screen>) -> Option<Result<Code, Fault>> {
        match event {
            // A poll that began before the pause is ignored.
            Event::Polled(_) | Event::Failed(..) if self.model.is_paused => {}
            Event::Listing(progress) => self.model.health.progress = Some(progress),
            Event::Polled(snapshot) => {
                self.model.update(snapshot);
                self.expected
                    .send_replace(self.model.tracker.locks_to_inspect());
            }
            Event::Failed(requested, reason) => self.model.on_failure(requested, reason),
            Event::Fatal(fault) => return Some(Err(fault)),
            Event::TerminalGone(error) => return Some(Err(terminal_gone(error))),
            Event::Signal(signal) if signal.is_suspend() => return suspend(screen, false),
            Event::Signal(signal) if signal.is_resume() => return resume(screen),
            Event::Signal(signal) => return Some(Ok(Code::from_received(signal))),
            Event::Input(event::Event::Key(key)) => match self.model.on_key(key) {
                KeyEffect::Nothing => {}
                KeyEffect::Quit => return Some(Ok(exit::OK)),
                KeyEffect::Interrupt => return Some(Ok(Code::CTRL_C)),
                KeyEffect::Suspend => return suspend(screen, true),
                KeyEffect::Repaint => return resume(screen),
                KeyEffect::Pause(paused) => self.poller.set_paused(paused),
            },
            Event::Input(_) => {}
        }

        None
    }
}

/// Suspends the job. Returns when the shell resumes it, or at once if no shell can.
///
/// In raw mode, Ctrl-Z arrives as a key and stops no process. `whole_group` then also stops the
/// job's other processes, as the terminal would have done.
fn suspend(screen: Option<&mut Screen>, whole_group: bool) -> Option<Result<Code, Fault>> {
    if screen.is_some() {
        screen::restore();
    }

    signals::suspend(whole_group);
    resume(screen)
}

/// Sets up the terminal again, since another program may have changed it.
fn resume(screen: Option<&mut Screen>) -> Option<Result<Code, Fault>> {
    screen?
        .reenter()
        .err()
        .map(|error| Err(terminal_gone(error)))
}

fn terminal_gone(error: io::Error) -> Fault {
    Fault::new(
        exit::UNAVAILABLE,
        format!("the terminal is gone: {}", printable(&error.to_string())),
    )
}

/// Forwards terminal input as events, on a thread that runs until the process exits.
fn read_keys(sender: Sender<Event>) -> io::Result<()> {
    thread::Builder::new().spawn(move || {
        loop {
            let (event, is_last) = match event::read() {
                Ok(event) => (Event::Input(event), false),
                Err(error) => (Event::TerminalGone(error), true),
            };
            if sender.send(event).is_err() || is_last {
                return;
            }
        }
    })?;
    Ok(())
}

/// Forwards signals as events, on a thread that runs until the process exits.
fn read_signals(sender: Sender<Event>) -> io::Result<()> {
    let next_signal = signals::blocking_reader(&signals::TERMINAL_RESET)?;
    thread::Builder::new()
        .name("leasehold-top-signals".into())
        .spawn(move || {
            loop {
                let received = next_signal();
                let _ = sender.send(Event::Signal(received));

                if received.is_terminating() {
                    // The main loop normally exits during this sleep. If it is stuck writing to a
                    // terminal that accepts no output, exit from here.
                    thread::sleep(TERMINAL_TIMEOUT + DISCONNECT_TIMEOUT);
                    screen::restore_modes();
                    std::process::exit(128 + received.signal);
                }
            }
        })?;
    Ok(())
}
