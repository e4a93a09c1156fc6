//! Draws the model: header, rows, pane, keys. Formats only the text that fits the screen.
//!
//! `ratatui`'s `Table` is not used, since it truncates text without marking it.

use super::columns::{Cells, fit_columns, format_rate};
use super::model::{Model, Pane};
use crate::args::COLUMNS_HELP;
use crate::output::stderr::printable;
use crate::output::view;
use leasehold::engine::{ClaimState, Inspection};
use leasehold::internal::text::format_duration;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Span;
use ratatui::widgets::{Clear, Paragraph, Widget, Wrap};
use std::time::Duration;

/// The data that is shown besides the model.
#[derive(Clone, Debug)]
pub struct ScreenContext {
    /// The store's URL, without a password.
    pub store: String,
    /// The time of day.
    pub clock: String,
    /// The current time, on the poller's clock.
    pub now: Duration,
    /// True if colours are used.
    pub colours: bool,
}

/// Draws the whole screen.
pub fn draw(buffer: &mut Buffer, model: &mut Model, context: &ScreenContext) {
    let area = buffer.area;
    if area.is_empty() {
        return;
    }

    let header_lines = header(model, context, area.height);
    let footer_lines = footer(model, area);
    let mut rest = area;
    for (text, style) in &header_lines {
        draw_text(buffer, take_top(&mut rest, 1), text, context.style(*style));
    }
    for (text, line) in footer_lines
        .iter()
        .rev()
        .map(|text| (text, take_bottom(&mut rest, 1)))
    {
        draw_text(buffer, line, text, context.style(TextKind::Keys));
    }

    match model.pane.clone() {
        Pane::None => draw_rows(buffer, rest, model, context),
        Pane::Help => draw_pane(buffer, rest, &help_text(), &mut model.scroll),
        Pane::Lock(lock) => {
            let height = if rest.height >= 12 {
                rest.height / 2
            } else {
                rest.height
            };
            let mut below = take_bottom(&mut rest, height);

            draw_rows(buffer, rest, model, context);
            draw_lock_title(buffer, take_top(&mut below, 1), &lock, context);
            draw_pane(
                buffer,
                below,
                &view::inspect_table(&lock),
                &mut model.scroll,
            );
        }
    }
}

/// The kind of a text, which determines its style.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextKind {
    Plain,
    Title,
    Heading,
    Keys,
    Warning,
    Alert,
    Selected,
    Stale,
}

impl ScreenContext {
    fn style(&self, kind: TextKind) -> Style {
        let colour = |style: Style, colour| {
            if self.colours {
                style.fg(colour)
            } else {
                style
            }
        };

        let style = Style::new();
        match kind {
            TextKind::Plain => style,
            TextKind::Title => style.add_modifier(Modifier::BOLD),
            TextKind::Heading => style.add_modifier(Modifier::BOLD | Modifier::UNDERLINED),
            TextKind::Keys => colour(style, Color::Cyan),
            TextKind::Warning => colour(style, Color::Yellow),
            TextKind::Alert => colour(style.add_modifier(Modifier::BOLD), Color::Red),
            TextKind::Selected => style.add_modifier(Modifier::REVERSED),
            TextKind::Stale => style.add_modifier(Modifier::DIM),
        }
    }
}

fn take_top(rest: &mut Rect, lines: u16) -> Rect {
    let lines = lines.min(rest.height);
    let top = Rect {
        height: lines,
        ..*rest
    };
    *rest = Rect {
        y: rest.y + lines,
        height: rest.height - lines,
        ..*rest
    };
    top
}

fn take_bottom(rest: &mut Rect, lines: u16) -> Rect {
    let lines = lines.min(rest.height);
    rest.height -= lines;
    Rect {
        y: rest.y + rest.height,
        height: lines,
        ..*rest
    }
}

/// Returns the header lines. A short screen gets only the most important ones.
fn header(model: &Model, context: &ScreenContext, height: u16) -> Vec<(String, TextKind)> {
    let title = format!(
        "leasehold top  {}  {}",
        context.clock,
        printable(&context.store)
    );
    let title = (title, TextKind::Title);
    let summary = (summary_line(model), TextKind::Plain);
    let alert = alert_line(model, context);

    match height {
        10.. => vec![
            title,
            summary,
            alert.unwrap_or_else(|| (sort_line(model), TextKind::Plain)),
        ],
        7..10 => vec![title, alert.unwrap_or(summary)],
        _ => vec![alert.unwrap_or(summary)],
    }
}

fn summary_line(model: &Model) -> String {
    let Some((time, round_trip)) = model.health.last_poll else {
        return "no data yet".into();
    };

    // `taken` includes the locks that are only in cooldown.
    let (taken, waiting) = model.tracker.totals();
    let in_cooldown = model.tracker.locks_in_cooldown();
    let held = view::held_text(taken - in_cooldown, in_cooldown, " · ");
    let rate = format_rate(model.tracker.rate);
    let losses = model.tracker.losses;
    let sign = if model.tracker.has_overload() {
        "≥"
    } else {
        ""
    };
    let mut text = format!("{held} · {sign}{waiting} waiting · {rate} hand-offs/s");
    if let Some(hottest) = model.tracker.hottest() {
        text += &format!(", most on {}", printable(hottest.as_str()));
    }
    if losses > 0 {
        text += &format!(" · {losses} lost or revoked");
    }

    let elapsed = format_latency(time.received - time.requested);
    text + &format!(
        " · round trip {} · poll {elapsed}",
        format_latency(round_trip)
    )
}

/// Older rows are shown with their age, even if the store is up.
const MAX_LIVE_AGE: Duration = Duration::from_secs(5);

/// Returns a status line if the rows are not up to date. It takes priority over the summary.
fn alert_line(model: &Model, context: &ScreenContext) -> Option<(String, TextKind)> {
    let age = |at: Duration| context.now.saturating_sub(at);
    let last_poll = model.health.last_poll.map(|(time, _)| time);
    let note = last_poll.map_or(String::new(), |time| {
        format!(" — data is {} old", format_duration(age(time.received)))
    });

    if let Some((since, reason)) = &model.health.down {
        let text = format!(
            "store down since {}: {}{note}",
            format_duration(age(*since)),
            printable(reason)
        );
        return Some((text, TextKind::Alert));
    }

    let text = match (last_poll, model.health.progress) {
        (Some(_), _) if model.is_paused => format!("paused{note}; p resumes"),
        (_, Some((read, total @ 1..))) => format!("listing the locks: {read} of {total}{note}"),
        _ if let Some(recovery) = model.tracker.recovery().filter(|it| !it.is_over) => {
            let summary = recovery.summary().map(|text| format!(": {text}"));
            format!("a recovery is under way{}", summary.unwrap_or_default())
        }
        (None, _) => "waiting for the store …".into(),
        (_, Some(_)) => format!("listing the locks …{note}"),
        (Some(time), None) if age(time.received) > MAX_LIVE_AGE => {
            format!("waiting for the next refresh{note}")
        }
        _ => return None,
    };
    Some((text, TextKind::Warning))
}

fn sort_line(model: &Model) -> String {
    let suffix = if model.reverse { ", reversed" } else { "" };
    let mut text = format!("sorted by {}{suffix}", model.sort.name());
    if !model.filter.is_empty() {
        text += &format!(" · {} match {:?}", model.match_count(), model.filter);
    }
    text
}

fn footer(model: &Model, area: Rect) -> Vec<String> {
    if model.is_typing {
        // 28 cells are reserved for the text around the filter.
        let width = usize::from(area.width).saturating_sub(28).max(4);
        return vec![format!(
            "/{}▏ Enter apply · Esc clear",
            tail(&printable(&model.filter), width)
        )];
    }

    let pause = if model.is_paused {
        "p resume"
    } else {
        "p pause"
    };
    let browsing = "q quit,? help,↑↓ select,/ filter,s sort,r reverse,⏎ inspect";
    let hints = match model.pane {
        Pane::None => format!("{browsing},{pause},PgUp PgDn page,Esc back"),
        _ => format!("Esc close,q quit,↑↓ scroll,{pause},PgUp PgDn page"),
    };

    let mut lines = vec![String::new()];
    for hint in hints.split(',') {
        let line = lines.last_mut().expect("there is a line from the start");
        let separator = if line.is_empty() { "" } else { " · " };
        if Span::raw(format!("{line}{separator}{hint}")).width() <= usize::from(area.width) {
            *line += separator;
            *line += hint;
        } else {
            lines.push(hint.into());
        }
    }

    // A short screen needs its lines for the rows.
    lines.truncate(usize::from(area.height / 6).max(1));
    lines
}

fn draw_rows(buffer: &mut Buffer, mut area: Rect, model: &mut Model, context: &ScreenContext) {
    let is_stale = model.health.down.is_some();
    let is_empty = model.health.last_poll.is_some() && model.match_count() == 0;
    let empty_text = if model.filter.is_empty() {
        "no lock is held or waited for"
    } else {
        "no lock matches the filter"
    };

    // On two lines, two locks are more useful than a heading and one lock.
    let heading = if area.height > 2 {
        take_top(&mut area, 1)
    } else {
        Rect::ZERO
    };

    let (visible, selected) = model.visible_rows(usize::from(area.height));
    let cells: Vec<Cells> = visible.iter().map(|row| Cells::new(row)).collect();
    let columns = fit_columns(area.width, &cells);

    if !heading.is_empty() {
        let titles: Vec<(u16, &str)> = columns
            .iter()
            .map(|column| (column.width, column.title))
            .collect();
        draw_cells(buffer, heading, &titles, context.style(TextKind::Heading));
    }

    if is_empty {
        let first = Rect {
            height: area.height.min(1),
            ..area
        };
        draw_text(buffer, first, empty_text, context.style(TextKind::Plain));
    }

    for (at, cells) in cells.iter().enumerate() {
        let row_area = Rect {
            y: area.y + at as u16,
            height: 1,
            ..area
        };
        let mut style = context.style(if is_stale {
            TextKind::Stale
        } else {
            cells.style
        });
        if at == selected {
            style = style.patch(context.style(TextKind::Selected));
        }

        let texts: Vec<(u16, &str)> = columns
            .iter()
            .map(|column| (column.width, cells.text(column.field)))
            .collect();
        draw_cells(buffer, row_area, &texts, style);
    }
}

fn draw_cells(buffer: &mut Buffer, area: Rect, cells: &[(u16, &str)], style: Style) {
    buffer.set_style(area, style);
    let mut x = area.x;
    for &(width, text) in cells {
        draw_text(
            buffer,
            Rect {
                x,
                width: width.min(area.right() - x),
                ..area
            },
            text,
            style,
        );
        x = x.saturating_add(width + 1).min(area.right());
    }
}

/// Writes one line. Text that does not fit ends in `…`.
fn draw_text(buffer: &mut Buffer, area: Rect, text: &str, style: Style) {
    if area.is_empty() {
        return;
    }

    let width = usize::from(area.width);
    // A name may be longer than the screen, but its width is measured in full.
    if Span::raw(text).width() <= width {
        buffer.set_stringn(area.x, area.y, text, width, style);
    } else {
        let (x, y) = buffer.set_stringn(area.x, area.y, text, width - 1, style);
        buffer.set_stringn(x, y, "…", 1, style);
    }
}

fn draw_lock_title(buffer: &mut Buffer, area: Rect, lock: &Inspection, context: &ScreenContext) {
    let name = printable(lock.resource.as_str());
    let in_cooldown = lock
        .holders
        .iter()
        .filter(|holder| holder.state == ClaimState::Cooldown)
        .count();
    let held = view::held_text(lock.holders.len() - in_cooldown, in_cooldown, ", ");
    let title = format!(
        "{name} — {held}, {} waiting ",
        crate::output::view::waiter_count(lock)
    );

    buffer.set_style(area, context.style(TextKind::Title));
    draw_text(buffer, area, &title, context.style(TextKind::Heading));
}

fn draw_pane(buffer: &mut Buffer, area: Rect, text: &str, scroll: &mut usize) {
    if area.is_empty() {
        return;
    }

    let width = usize::from(area.width);
    let lines: usize = text
        .lines()
        .map(|line| Span::raw(line).width().div_ceil(width).max(1))
        .sum();
    // Scrolling stops while the last three lines are still visible.
    *scroll = (*scroll).min(lines.saturating_sub(usize::from(area.height.min(3))));

    Clear.render(area, buffer);
    let offset = u16::try_from(*scroll).unwrap_or(u16::MAX);
    Paragraph::new(text)
        .wrap(Wrap { trim: false })
        .scroll((offset, 0))
        .render(area, buffer);
}

fn help_text() -> String {
    format!(
        "Nothing here changes a lock.\n\n\
         q            quit; also Ctrl-C, and Esc if there is nothing to close\n\
         ↑ ↓ k j      select a lock; also PgUp, PgDn, Home, End\n\
         /            filter by a text in the name or holder, or by a name pattern with * and ?\n\
         s r          sort by name, age, waiters or hand-offs; reverse the order\n\
         Enter        inspect the selected lock: its holders, and its waiters in queue order\n\
         p            pause or resume polling the store\n\
         Ctrl-L       redraw the screen\n\
         Ctrl-Z       suspend; resume with the shell's `fg`\n\n{COLUMNS_HELP}\n\n\
         round trip   the latency of one small request; poll: the time to list all locks\n"
    )
}

/// Formats a duration, to a tenth of a millisecond if it is short.
fn format_latency(duration: Duration) -> String {
    if duration < Duration::from_millis(10) {
        format!("{:.1}ms", duration.as_secs_f64() * 1000.0)
    } else {
        format_duration(duration)
    }
}

fn tail(text: &str, width: usize) -> String {
    let skip = text.chars().count().saturating_sub(width);
    text.chars().skip(skip).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::Snapshot;
    use crate::monitor::fixtures::{claim, lock_with, snapshot};
    use leasehold::{ClaimId, ClientInfo, Token};
    use ratatui::crossterm::event::{KeyCode, KeyEvent};

    fn lock(name: &str, waiters: usize) -> Inspection {
        let mut info = claim(0xabcd << 48, 0x1234, 75_000, 20_000);
        info.token = Token::new(0, 1_764_000_000_000_042);
        let host = "h\u{1b}[31m".into();
        let label = Some("l\n".into());
        info.client_info = Some(ClientInfo {
            host,
            pid: 7,
            program: "p".into(),
            label,
        });
        lock_with(name, vec![info.clone()], vec![info; waiters])
    }

    fn model(locks: Vec<Inspection>) -> Model {
        let mut model = Model::new(Duration::from_secs(1));
        let round_trip = Duration::from_micros(250);
        model.update(Snapshot {
            round_trip,
            locks,
            ..Snapshot::default()
        });
        model
    }

    fn context() -> ScreenContext {
        let store = "redis://h:1/0".into();
        let clock = "12:00:00 UTC".into();
        ScreenContext {
            store,
            clock,
            now: Duration::from_secs(1),
            colours: true,
        }
    }

    fn render(model: &mut Model, (width, height): (u16, u16), context: &ScreenContext) -> Buffer {
        let mut buffer = Buffer::empty(Rect::new(0, 0, width, height));
        draw(&mut buffer, model, context);
        buffer
    }

    fn to_lines(buffer: &Buffer) -> Vec<String> {
        let width = usize::from(buffer.area.width);
        let lines = buffer
            .content()
            .chunks(width)
            .map(|cells| cells.iter().map(|cell| cell.symbol()).collect::<String>());
        lines.map(|line| line.trim_end().to_string()).collect()
    }

    #[test]
    fn waiters_are_a_lower_bound_until_the_overload_ends() {
        let mut overloaded = lock("a", 7);
        overloaded.is_overloaded = true;
        let mut model = model(vec![overloaded]);

        for (at_ms, marks) in [(1000, 2), (60_000, 0)] {
            model.update(snapshot(at_ms, vec![lock("a", 7)]));

            let screen = to_lines(&render(&mut model, (150, 12), &context())).join("\n");
            assert_eq!(screen.matches("≥7").count(), marks, "{screen}");
        }
    }

    #[test]
    fn wide_screen_shows_all_columns() {
        let lines = to_lines(&render(
            &mut model(vec![lock("order:1", 2)]),
            (150, 12),
            &context(),
        ));
        assert_eq!(lines[0], "leasehold top  12:00:00 UTC  redis://h:1/0");
        assert_eq!(
            lines[1],
            "1 held · 2 waiting · ≥0 hand-offs/s · round trip 0.2ms · poll 0.0ms"
        );
        assert_eq!(lines[2], "sorted by name");

        let squeeze = |line: &str| {
            line.split_whitespace()
                .map(str::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(
            squeeze(&lines[3]),
            "RESOURCE HELD BY HELD LEFT WAIT HAND-OFF/S LOST CLAIM TOKEN"
        );
        assert_eq!(
            squeeze(&lines[4]),
            r#"order:1 p pid 7 on h\u{1b}[31m "l\n" 1m 15s 20s 2 0 - abcd…1234 1764000000000042"#
        );
        assert!(
            lines[10].starts_with("q quit · ? help · ↑↓ select · / filter")
                || lines[11].starts_with("q quit"),
            "{lines:?}"
        );
    }

    #[test]
    fn every_size_is_drawn_in_every_mode() {
        let names = [
            "a",
            &"鎖".repeat(100),
            "é\u{301}\u{200d}👩‍👩‍👧:\u{202e}x",
            &"x".repeat(512),
        ];
        let locks = || names.iter().map(|name| lock(name, 3)).collect::<Vec<_>>();
        for width in (0..45).chain([80, 81, 120, 200, 512]) {
            for height in [0, 1, 2, 3, 4, 5, 6, 7, 9, 10, 14, 24, 60] {
                for keys in ["", "/鎖", "?", "\nj", "j"] {
                    let mut model = model(locks());
                    for key in keys.chars() {
                        let code = if key == '\n' {
                            KeyCode::Enter
                        } else {
                            KeyCode::Char(key)
                        };
                        let _ = model.on_key(KeyEvent::from(code));
                    }
                    let _ = render(&mut model, (width, height), &context());
                    model.on_failure(Duration::ZERO, "refused\u{1b}c".into());
                    let _ = render(&mut model, (width, height), &context());
                }
            }
        }
    }

    #[test]
    fn control_characters_from_store_are_escaped() {
        let mut model = model(vec![lock("a\u{202e}b", 1)]);
        let _ = model.on_key(KeyEvent::from(KeyCode::Enter));
        let buffer = render(&mut model, (120, 30), &context());
        let is_control = |c: char| c.is_control() || c == '\u{202e}';
        assert!(
            !buffer
                .content()
                .iter()
                .any(|cell| cell.symbol().contains(is_control))
        );
        let screen = to_lines(&buffer).join("\n");
        assert!(
            screen.contains(r"a\u{202e}b") && screen.contains(r"h\u{1b}[31m"),
            "{screen}"
        );
    }

    #[test]
    fn outage_is_red_or_bold_without_colours() {
        let mut model = model(vec![lock("a", 0)]);
        model.on_failure(Duration::from_millis(500), "connection refused".into());

        for (size, line) in [((80, 24), 2), ((80, 8), 1), ((80, 5), 0)] {
            let context = ScreenContext {
                now: Duration::from_secs(13),
                ..context()
            };
            let buffer = render(&mut model, size, &context);

            let expected = "store down since 12s: connection refused — data is 13s old";
            assert_eq!(to_lines(&buffer)[line as usize], expected);
            assert_eq!(buffer[(0, line)].fg, Color::Red);

            let plain = render(
                &mut model,
                size,
                &ScreenContext {
                    colours: false,
                    ..context
                },
            );
            assert!(
                plain
                    .content()
                    .iter()
                    .all(|cell| [cell.fg, cell.bg] == [Color::Reset; 2])
            );
            assert!(plain[(0, line)].modifier.contains(Modifier::BOLD));
        }
    }

    #[test]
    fn cooldown_is_not_shown_as_held() {
        let mut cooling = lock("a", 0);
        cooling.holders[0].state = ClaimState::Cooldown;
        let mut mixed = lock("b", 0);
        mixed.holders.insert(0, claim(2, 2, 5000, 5000));
        mixed.holders[0].state = ClaimState::Cooldown;
        let mut model = model(vec![cooling, mixed]);
        let _ = model.on_key(KeyEvent::from(KeyCode::Enter));

        let lines = to_lines(&render(&mut model, (150, 24), &context()));

        let screen = lines.join("\n");
        assert!(lines[1].starts_with("1 held · 1 in cooldown ·"), "{screen}");
        assert!(lines[4].contains("(in cooldown)"), "{screen}");
        assert!(!lines[4].contains("1m 15s"), "{screen}");
        assert!(lines[5].contains("p pid 7"), "{screen}");
        assert!(!lines[5].contains("+1"), "{screen}");
        assert!(screen.contains("a — 0 held, 1 in cooldown,"), "{screen}");
    }

    #[test]
    fn lock_pane_shows_all_waiters() {
        let mut model = model(vec![lock("a", 3)]);
        let _ = model.on_key(KeyEvent::from(KeyCode::Enter));
        let screen = to_lines(&render(&mut model, (140, 24), &context())).join("\n");
        assert!(screen.contains("a — 1 held, 3 waiting"), "{screen}");
        assert_eq!(
            (
                screen.matches("holds  p pid 7").count(),
                screen.matches("waits  p pid 7").count()
            ),
            (1, 3),
            "{screen}"
        );
    }

    #[test]
    fn rate_is_marked_as_lower_bound() {
        let mut model = Model::new(Duration::from_secs(1));
        for at in 0..4 {
            let mut locks = vec![lock("a", 0)];
            locks[0].holders[0].claim = Some(ClaimId::new(1, at));
            model.update(snapshot(at * 1000, locks));
        }

        let lines = to_lines(&render(&mut model, (120, 24), &context()));

        assert!(
            lines[1].contains(" · ≥1.0 hand-offs/s, most on a"),
            "{lines:?}"
        );
        assert!(
            lines
                .iter()
                .any(|line| line.starts_with("a ") && line.contains(" ≥1.0 ")),
            "{lines:?}"
        );
    }

    #[test]
    fn slow_listing_shows_progress() {
        let mut model = Model::new(Duration::from_secs(1));
        model.health.progress = Some((500, 9000));
        let lines = to_lines(&render(&mut model, (80, 24), &context()));
        assert_eq!(lines[2], "listing the locks: 500 of 9000");
    }

    #[test]
    fn old_rows_are_shown_with_their_age() {
        let mut model = Model::new(Duration::from_hours(1));
        model.update(snapshot(0, vec![lock("a", 0)]));
        let mut status_at = |seconds| {
            let context = ScreenContext {
                now: Duration::from_secs(seconds),
                ..context()
            };
            to_lines(&render(&mut model, (80, 24), &context)).remove(2)
        };

        assert!(status_at(4).starts_with("sorted by"));
        assert_eq!(
            status_at(40),
            "waiting for the next refresh — data is 40s old"
        );
    }

    #[test]
    fn key_hints_are_at_bottom_for_every_size() {
        for size in [(20, 5), (80, 24), (200, 60)] {
            let lines = to_lines(&render(&mut model(vec![lock("a", 0)]), size, &context()));
            assert!(
                lines
                    .iter()
                    .rev()
                    .take(4)
                    .any(|line| line.starts_with("q quit")),
                "{lines:?}"
            );
        }
    }

    #[test]
    fn only_visible_rows_of_many_locks_are_formatted() {
        let mut model = model((0..10_000).map(|at| lock(&format!("l{at}"), 0)).collect());
        assert_eq!(model.visible_rows(20).0.len(), 20);
        let lines = to_lines(&render(&mut model, (100, 24), &context()));
        assert!(lines[1].starts_with("10000 held"), "{lines:?}");
    }
}
