//! Draws the model: header, rows, pane, keys. Formats only the text that fits the screen.

use super::columns::{Cells, columns, count, short_rate};
use super::model::{Model, Pane};
use crate::args::COLUMNS_HELP;
use crate::output::stderr::printable;
use crate::output::view;
use leasehold::diagnose::text::humane;
use leasehold::engine::Inspection;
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
    let heads = header(model, context, area.height);
    let keys = footer(model, area);
    let mut rest = area;
    for (text, style) in &heads {
        put(buffer, take_top(&mut rest, 1), text, context.style(*style));
    }
    for (text, line) in keys.iter().rev().map(|text| (text, take_bottom(&mut rest, 1))) {
        put(buffer, line, text, context.style(TextKind::Keys));
    }
    match model.pane.clone() {
        Pane::None => rows(buffer, rest, model, context),
        Pane::Help => pane(buffer, rest, &help(), &mut model.scroll),
        Pane::Lock(seen) => {
            let height = if rest.height >= 12 { rest.height / 2 } else { rest.height };
            let mut below = take_bottom(&mut rest, height);
            rows(buffer, rest, model, context);
            lock_title(buffer, take_top(&mut below, 1), &seen, context);
            pane(buffer, below, &view::inspect_table(&seen), &mut model.scroll);
        }
    }
}

/// The kind of a text, which determines its style.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextKind {
    Plain,
    Title,
    Columns,
    Keys,
    Note,
    Bad,
    Selected,
    Old,
}

impl ScreenContext {
    fn style(&self, look: TextKind) -> Style {
        let colour = |style: Style, colour| if self.colours { style.fg(colour) } else { style };
        let style = Style::new();
        match look {
            TextKind::Plain => style,
            TextKind::Title => style.add_modifier(Modifier::BOLD),
            TextKind::Columns => style.add_modifier(Modifier::BOLD | Modifier::UNDERLINED),
            TextKind::Keys => colour(style, Color::Cyan),
            TextKind::Note => colour(style, Color::Yellow),
            TextKind::Bad => colour(style.add_modifier(Modifier::BOLD), Color::Red),
            TextKind::Selected => style.add_modifier(Modifier::REVERSED),
            TextKind::Old => style.add_modifier(Modifier::DIM),
        }
    }
}

fn take_top(rest: &mut Rect, lines: u16) -> Rect {
    let lines = lines.min(rest.height);
    let top = Rect { height: lines, ..*rest };
    *rest = Rect { y: rest.y + lines, height: rest.height - lines, ..*rest };
    top
}

fn take_bottom(rest: &mut Rect, lines: u16) -> Rect {
    let lines = lines.min(rest.height);
    rest.height -= lines;
    Rect { y: rest.y + rest.height, height: lines, ..*rest }
}

/// Returns the header lines. A short screen gets only the most important ones.
fn header(model: &Model, context: &ScreenContext, height: u16) -> Vec<(String, TextKind)> {
    let title = format!("leasehold top  {}  {}", context.clock, printable(&context.store));
    let title = (title, TextKind::Title);
    let counts = (counts(model), TextKind::Plain);
    let alert = alert(model, context);
    match height {
        10.. => vec![title, counts, alert.unwrap_or_else(|| (order(model), TextKind::Plain))],
        7..10 => vec![title, alert.unwrap_or(counts)],
        _ => vec![alert.unwrap_or(counts)],
    }
}

fn counts(model: &Model) -> String {
    let Some((when, round_trip)) = model.health.last else { return "no data yet".into() };
    let (held, waiting) = model.history.totals();
    let (rate, ran_out) = (short_rate(model.history.rate), model.history.ran_out);
    let mut text = format!("{held} held · {waiting} waiting · {rate} hand-offs/s");
    if let Some(hottest) = model.history.hottest() {
        text += &format!(", most on {}", printable(hottest.as_str()));
    }
    if ran_out > 0 {
        text += &format!(" · {ran_out} ran out");
    }
    let took = fine(when.answered - when.requested);
    text + &format!(" · round trip {} · poll {took}", fine(round_trip))
}

/// Returns a status line if the rows are not up to date. It takes priority over the summary.
fn alert(model: &Model, context: &ScreenContext) -> Option<(String, TextKind)> {
    let age = |at: Duration| context.now.saturating_sub(at);
    let seen = model.health.last.map(|(when, _)| when);
    let old =
        seen.map_or(String::new(), |when| format!(" — data is {} old", humane(age(when.answered))));
    if let Some((since, why)) = &model.health.down {
        let text = format!("store down since {}: {}{old}", humane(age(*since)), printable(why));
        return Some((text, TextKind::Bad));
    }
    let text = match (seen, model.health.progress) {
        (Some(_), _) if model.is_paused => format!("paused{old}; p resumes"),
        (_, Some((read, all @ 1..))) => format!("listing the locks: {read} of {all}{old}"),
        (None, _) => "waiting for the store …".into(),
        (_, Some(_)) => format!("listing the locks …{old}"),
        _ => return None,
    };
    Some((text, TextKind::Note))
}

fn order(model: &Model) -> String {
    let order = if model.reverse { ", reversed" } else { "" };
    let mut text = format!("sorted by {}{order}", model.sort.name());
    if !model.filter.is_empty() {
        text += &format!(" · {} match {:?}", model.count(), model.filter);
    }
    text
}

fn footer(model: &Model, area: Rect) -> Vec<String> {
    if model.is_typing {
        let width = usize::from(area.width).saturating_sub(28).max(4);
        return vec![format!(
            "/{}▏ Enter apply · Esc clear",
            tail(&printable(&model.filter), width)
        )];
    }
    let pause = if model.is_paused { "p resume" } else { "p pause" };
    let browsing = "q quit,? help,↑↓ select,/ filter,s sort,r reverse,⏎ inspect";
    let words = match model.pane {
        Pane::None => format!("{browsing},{pause},PgUp PgDn page,Esc back"),
        _ => format!("Esc close,q quit,↑↓ scroll,{pause},PgUp PgDn page"),
    };
    let mut lines = vec![String::new()];
    for word in words.split(',') {
        let line = lines.last_mut().expect("there is a line from the start");
        let gap = if line.is_empty() { "" } else { " · " };
        if Span::raw(format!("{line}{gap}{word}")).width() <= usize::from(area.width) {
            *line += gap;
            *line += word;
        } else {
            lines.push(word.into());
        }
    }
    // A short screen needs its lines for the rows.
    lines.truncate(usize::from(area.height / 6).max(1));
    lines
}

fn rows(buffer: &mut Buffer, mut area: Rect, model: &mut Model, context: &ScreenContext) {
    let is_old = model.health.down.is_some();
    let is_empty = model.health.last.is_some() && model.count() == 0;
    let nothing = if model.filter.is_empty() {
        "no lock is held or waited for"
    } else {
        "no lock matches the filter"
    };
    // On two lines, two locks are more useful than a heading and one lock.
    let heading = if area.height > 2 { take_top(&mut area, 1) } else { Rect::ZERO };
    let (visible, selected) = model.visible(usize::from(area.height));
    let cells: Vec<Cells> = visible.iter().map(|row| Cells::new(row)).collect();
    let columns = columns(area.width, &cells);
    if !heading.is_empty() {
        let titles: Vec<(u16, &str)> =
            columns.iter().map(|column| (column.width, column.title)).collect();
        line(buffer, heading, &titles, context.style(TextKind::Columns));
    }
    if is_empty {
        let first = Rect { height: area.height.min(1), ..area };
        put(buffer, first, nothing, context.style(TextKind::Plain));
    }
    for (at, cells) in cells.iter().enumerate() {
        let here = Rect { y: area.y + at as u16, height: 1, ..area };
        let mut style = context.style(if is_old { TextKind::Old } else { cells.look });
        if at == selected {
            style = style.patch(context.style(TextKind::Selected));
        }
        let texts: Vec<(u16, &str)> =
            columns.iter().map(|column| (column.width, cells.of(column.field))).collect();
        line(buffer, here, &texts, style);
    }
}

fn line(buffer: &mut Buffer, area: Rect, cells: &[(u16, &str)], style: Style) {
    buffer.set_style(area, style);
    let mut x = area.x;
    for &(width, text) in cells {
        put(buffer, Rect { x, width: width.min(area.right() - x), ..area }, text, style);
        x = x.saturating_add(width + 1).min(area.right());
    }
}

/// Writes one line. Text that does not fit ends in `…`.
fn put(buffer: &mut Buffer, area: Rect, text: &str, style: Style) {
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

fn lock_title(buffer: &mut Buffer, area: Rect, lock: &Inspection, context: &ScreenContext) {
    let (name, held) = (printable(lock.resource.as_str()), lock.holders.len());
    let title = format!("{name} — {held} held, {} waiting ", count(lock.waiters.len()));
    buffer.set_style(area, context.style(TextKind::Title));
    put(buffer, area, &title, context.style(TextKind::Columns));
}

fn pane(buffer: &mut Buffer, area: Rect, text: &str, scroll: &mut usize) {
    if area.is_empty() {
        return;
    }
    let width = usize::from(area.width);
    let lines: usize =
        text.lines().map(|line| Span::raw(line).width().div_ceil(width).max(1)).sum();
    *scroll = (*scroll).min(lines.saturating_sub(usize::from(area.height.min(3))));
    Clear.render(area, buffer);
    let from = u16::try_from(*scroll).unwrap_or(u16::MAX);
    Paragraph::new(text).wrap(Wrap { trim: false }).scroll((from, 0)).render(area, buffer);
}

fn help() -> String {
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
fn fine(span: Duration) -> String {
    if span < Duration::from_millis(10) {
        format!("{:.1}ms", span.as_secs_f64() * 1000.0)
    } else {
        humane(span)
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
    use crate::monitor::fixtures::{claim, lock_of, snapshot};
    use leasehold::{ClaimId, ClientInfo, Token};
    use ratatui::crossterm::event::{KeyCode, KeyEvent};

    fn lock(name: &str, waiters: usize) -> Inspection {
        let mut info = claim(0xabcd << 48, 0x1234, [75_000, 20_000]);
        info.token = Token::new(0, 1_764_000_000_000_042);
        let (host, label) = ("h\u{1b}[31m".into(), Some("l\n".into()));
        info.about = Some(ClientInfo { host, pid: 7, program: "p".into(), label });
        lock_of(name, vec![info.clone()], vec![info; waiters])
    }

    fn model(all: Vec<Inspection>) -> Model {
        let mut model = Model::new(Duration::from_secs(1));
        let round_trip = Duration::from_micros(250);
        model.absorb(Snapshot { round_trip, all, ..Snapshot::default() });
        model
    }

    fn context() -> ScreenContext {
        let (store, clock) = ("redis://h:1/0".into(), "12:00:00 UTC".into());
        ScreenContext { store, clock, now: Duration::from_secs(1), colours: true }
    }

    fn drawn(model: &mut Model, (width, height): (u16, u16), context: &ScreenContext) -> Buffer {
        let mut buffer = Buffer::empty(Rect::new(0, 0, width, height));
        draw(&mut buffer, model, context);
        buffer
    }

    fn text(buffer: &Buffer) -> Vec<String> {
        let width = usize::from(buffer.area.width);
        let lines = buffer
            .content()
            .chunks(width)
            .map(|cells| cells.iter().map(|cell| cell.symbol()).collect::<String>());
        lines.map(|line| line.trim_end().to_string()).collect()
    }

    #[test]
    fn a_wide_screen_shows_all_columns() {
        let lines = text(&drawn(&mut model(vec![lock("order:1", 2)]), (150, 12), &context()));
        assert_eq!(lines[0], "leasehold top  12:00:00 UTC  redis://h:1/0");
        assert_eq!(lines[1], "1 held · 2 waiting · ≥0 hand-offs/s · round trip 0.2ms · poll 0.0ms");
        assert_eq!(lines[2], "sorted by name");
        let words =
            |line: &str| line.split_whitespace().map(str::to_string).collect::<Vec<_>>().join(" ");
        assert_eq!(
            words(&lines[3]),
            "RESOURCE HELD BY HELD LEFT WAIT HAND-OFF/S RAN OUT CLAIM TOKEN"
        );
        assert_eq!(
            words(&lines[4]),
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
        let names = ["a", &"鎖".repeat(100), "é\u{301}\u{200d}👩‍👩‍👧:\u{202e}x", &"x".repeat(512)];
        let locks = || names.iter().map(|name| lock(name, 3)).collect::<Vec<_>>();
        for width in (0..45).chain([80, 81, 120, 200, 512]) {
            for height in [0, 1, 2, 3, 4, 5, 6, 7, 9, 10, 14, 24, 60] {
                for keys in ["", "/鎖", "?", "\nj", "j"] {
                    let mut model = model(locks());
                    for key in keys.chars() {
                        let code = if key == '\n' { KeyCode::Enter } else { KeyCode::Char(key) };
                        let _ = model.press(KeyEvent::from(code));
                    }
                    let _ = drawn(&mut model, (width, height), &context());
                    model.fail(Duration::ZERO, "refused\u{1b}c".into());
                    let _ = drawn(&mut model, (width, height), &context());
                }
            }
        }
    }

    #[test]
    fn nothing_that_a_stranger_wrote_is_a_control_character_on_the_screen() {
        let mut model = model(vec![lock("a\u{202e}b", 1)]);
        let _ = model.press(KeyEvent::from(KeyCode::Enter));
        let buffer = drawn(&mut model, (120, 30), &context());
        let is_odd = |c: char| c.is_control() || c == '\u{202e}';
        assert!(!buffer.content().iter().any(|cell| cell.symbol().contains(is_odd)));
        let all = text(&buffer).join("\n");
        assert!(all.contains(r"a\u{202e}b") && all.contains(r"h\u{1b}[31m"), "{all}");
    }

    #[test]
    fn a_store_that_is_down_is_told_in_red_and_without_colours_in_bold() {
        let mut model = model(vec![lock("a", 0)]);
        model.fail(Duration::from_millis(500), "connection refused".into());
        for (size, line) in [((80, 24), 2), ((80, 8), 1), ((80, 5), 0)] {
            let context = ScreenContext { now: Duration::from_secs(13), ..context() };
            let buffer = drawn(&mut model, size, &context);
            let expected = "store down since 12s: connection refused — data is 13s old";
            assert_eq!(text(&buffer)[line as usize], expected);
            assert_eq!(buffer[(0, line)].fg, Color::Red);
            let plain = drawn(&mut model, size, &ScreenContext { colours: false, ..context });
            assert!(plain.content().iter().all(|cell| [cell.fg, cell.bg] == [Color::Reset; 2]));
            assert!(plain[(0, line)].modifier.contains(Modifier::BOLD));
        }
    }

    #[test]
    fn the_inspected_lock_shows_all_who_wait() {
        let mut model = model(vec![lock("a", 3)]);
        let _ = model.press(KeyEvent::from(KeyCode::Enter));
        let all = text(&drawn(&mut model, (140, 24), &context())).join("\n");
        assert!(all.contains("a — 1 held, 3 waiting"), "{all}");
        assert_eq!(
            (all.matches("holds  p pid 7").count(), all.matches("waits  p pid 7").count()),
            (1, 3),
            "{all}"
        );
    }

    #[test]
    fn a_rate_that_may_be_higher_is_marked() {
        let mut model = Model::new(Duration::from_secs(1));
        for at in 0..4 {
            let mut all = vec![lock("a", 0)];
            all[0].holders[0].claim = Some(ClaimId::new(1, at));
            model.absorb(snapshot(at * 1000, all));
        }
        let lines = text(&drawn(&mut model, (120, 24), &context()));
        assert!(lines[1].contains(" · ≥1.0 hand-offs/s, most on a"), "{lines:?}");
        assert!(
            lines.iter().any(|line| line.starts_with("a ") && line.contains(" ≥1.0 ")),
            "{lines:?}"
        );
    }

    #[test]
    fn a_slow_listing_shows_its_progress() {
        let mut model = Model::new(Duration::from_secs(1));
        model.health.progress = Some((500, 9000));
        let lines = text(&drawn(&mut model, (80, 24), &context()));
        assert_eq!(lines[2], "listing the locks: 500 of 9000");
    }

    #[test]
    fn keys_stand_on_the_last_line_whatever_the_size() {
        for size in [(20, 5), (80, 24), (200, 60)] {
            let lines = text(&drawn(&mut model(vec![lock("a", 0)]), size, &context()));
            assert!(lines.iter().rev().take(4).any(|line| line.starts_with("q quit")), "{lines:?}");
        }
    }

    #[test]
    fn ten_thousand_locks_cost_no_more_text_than_the_screen_shows() {
        let mut model = model((0..10_000).map(|at| lock(&format!("l{at}"), 0)).collect());
        assert_eq!(model.visible(20).0.len(), 20);
        let lines = text(&drawn(&mut model, (100, 24), &context()));
        assert!(lines[1].starts_with("10000 held"), "{lines:?}");
    }
}
