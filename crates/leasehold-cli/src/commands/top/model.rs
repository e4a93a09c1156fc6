//! The state of the screen (rows, filter, sort order, selection) and its key handling, without I/O.

use crate::monitor::{Filter, PollTime, Progress, Snapshot, Tracker};
use leasehold::ResourceName;
use leasehold::engine::Inspection;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use std::cmp::Ordering;
use std::ops::Range;
use std::time::Duration;

const MAX_FILTER_CHARS: usize = 200;

/// A lock.
#[derive(Debug)]
pub struct Row {
    /// The lock as it was inspected.
    pub lock: Inspection,
    /// A lower bound of its holds per second.
    pub hand_offs: f64,
    /// How often it was lost or revoked.
    pub losses: u32,
}

/// The sort order of the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sort {
    /// By name, ascending.
    #[default]
    Name,
    /// By hold time, the longest first.
    Age,
    /// By the number of waiters, the most first.
    Waiters,
    /// By the rate of hand-offs, the highest first.
    HandOffs,
}

/// A pane over or beside the rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Pane {
    /// No pane.
    #[default]
    None,
    /// The help.
    Help,
    /// One lock as of the last poll. The pane stays open when the lock is free.
    Lock(Inspection),
}

/// An action that a key requests outside of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEffect {
    /// Nothing to do.
    Nothing,
    /// Exit.
    Quit,
    /// Exit as for Ctrl-C, which also interrupts an enclosing shell loop.
    Interrupt,
    /// Suspend the job, as for Ctrl-Z.
    Suspend,
    /// Draw the whole screen again.
    Repaint,
    /// Pause or resume the polling.
    Pause(bool),
}

/// The state of the store.
#[derive(Debug, Default)]
pub struct StoreHealth {
    /// The time of the last successful poll, and the round trip to the store.
    pub last_poll: Option<(PollTime, Duration)>,
    /// Since when polls have been failing, and the last error.
    pub down: Option<(Duration, String)>,
    /// The progress of a slow listing.
    pub progress: Option<Progress>,
}

/// The state of `top`.
#[derive(Debug, Default)]
pub struct Model {
    rows: Vec<Row>,
    /// The indices of the `rows` that match the filter, in the order in which they are shown.
    filtered: Vec<usize>,
    /// The rates and loss counts of all locks.
    pub tracker: Tracker,
    /// The lock that the cursor follows when the rows change.
    selected: Option<ResourceName>,
    /// The position of the selected row in `filtered`.
    cursor: usize,
    /// The position of the first visible row in `filtered`.
    offset: usize,
    page_size: usize,
    pub health: StoreHealth,
    pub sort: Sort,
    pub reverse: bool,
    /// The text that rows must match; empty if there is no filter.
    pub filter: String,
    /// True while the user types the filter.
    pub is_typing: bool,
    pub is_paused: bool,
    pub pane: Pane,
    /// The first visible line of the pane.
    pub scroll: usize,
}

impl Model {
    /// Returns an empty model, for polls at this interval.
    pub fn new(interval: Duration) -> Model {
        Model {
            tracker: Tracker::new(interval),
            page_size: 1,
            ..Model::default()
        }
    }

    /// Applies the result of a poll.
    pub fn update(&mut self, mut snapshot: Snapshot) {
        self.tracker.update(&snapshot);
        let last_poll = Some((snapshot.time, snapshot.round_trip));
        self.health = StoreHealth {
            last_poll,
            ..StoreHealth::default()
        };

        // The tracker also has the claims that the store lacks until they are restored.
        if self.tracker.is_recovering() {
            let in_use = self.tracker.locks().filter(|(_, lock)| !lock.is_free());
            snapshot.locks = Vec::from_iter(in_use.map(|(name, lock)| lock.to_inspection(name)));
        }

        if let Pane::Lock(shown) = &mut self.pane {
            let current = snapshot
                .locks
                .iter()
                .find(|lock| lock.resource == shown.resource);
            *shown = current
                .cloned()
                .unwrap_or_else(|| Inspection::free(shown.resource.clone()));
            shown.has_more_waiters = self.tracker.is_overloaded(&shown.resource);
        }

        // A busy lock may be free at the moment of a poll, and its row would come and go. The
        // tracker lists a free lock only if it is that busy, so add a row for each of those.
        let busy = self.tracker.locks().filter(|(_, lock)| lock.is_free());
        snapshot
            .locks
            .extend(busy.map(|(resource, _)| Inspection::free(resource.clone())));

        let row = |mut lock: Inspection| {
            lock.has_more_waiters = self.tracker.is_overloaded(&lock.resource);
            let stats = self
                .tracker
                .lock(&lock.resource)
                .map(|tracked| (tracked.rate, tracked.losses));
            let (hand_offs, losses) = stats.unwrap_or_default();
            Row {
                lock,
                hand_offs,
                losses,
            }
        };
        self.rows = snapshot.locks.into_iter().map(row).collect();
        self.refresh_rows();
    }

    /// Records that a poll sent at `requested` failed. The rows keep their last state.
    pub fn on_failure(&mut self, requested: Duration, reason: String) {
        let since = self
            .health
            .down
            .as_ref()
            .map_or(requested, |(since, _)| *since);
        self.health.down = Some((since, reason));
        self.tracker.on_failure();
    }

    /// Returns how many rows match the filter.
    pub fn match_count(&self) -> usize {
        self.filtered.len()
    }

    /// Returns the rows that fit `height` lines, and which of them is selected.
    pub fn visible_rows(&mut self, height: usize) -> (Vec<&Row>, usize) {
        if height == 0 {
            return (Vec::new(), 0);
        }

        let range = self.scroll_to_cursor(height);
        let selected = self.cursor - range.start;
        (
            self.filtered[range]
                .iter()
                .map(|&i| &self.rows[i])
                .collect(),
            selected,
        )
    }

    /// Handles a key.
    pub fn on_key(&mut self, key: KeyEvent) -> KeyEffect {
        if key.kind == KeyEventKind::Release {
            return KeyEffect::Nothing;
        }
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return self.on_control_key(key.code);
        }

        match (self.is_typing, key.code) {
            (true, code) => self.on_filter_key(code),
            (false, KeyCode::Char('q')) => return KeyEffect::Quit,
            (false, KeyCode::Esc) => return self.on_escape(),
            (false, KeyCode::Char('p')) => {
                self.is_paused = !self.is_paused;
                return KeyEffect::Pause(self.is_paused);
            }
            (false, code) => self.on_browse_key(code),
        }

        KeyEffect::Nothing
    }

    fn on_control_key(&mut self, code: KeyCode) -> KeyEffect {
        match code {
            KeyCode::Char('c') => return KeyEffect::Interrupt,
            KeyCode::Char('z') => return KeyEffect::Suspend,
            KeyCode::Char('l') => return KeyEffect::Repaint,
            KeyCode::Char('u') if self.is_typing => {
                self.filter.clear();
                self.refresh_rows();
            }
            _ => {}
        }
        KeyEffect::Nothing
    }

    /// Closes the pane, or else clears the filter, or else quits.
    fn on_escape(&mut self) -> KeyEffect {
        if self.pane != Pane::None {
            self.pane = Pane::None;
        } else if !self.filter.is_empty() {
            self.filter.clear();
            self.refresh_rows();
        } else {
            return KeyEffect::Quit;
        }
        KeyEffect::Nothing
    }

    fn on_filter_key(&mut self, code: KeyCode) {
        match code {
            KeyCode::Enter => self.is_typing = false,
            KeyCode::Esc => {
                self.is_typing = false;
                self.filter.clear();
            }
            KeyCode::Backspace => drop(self.filter.pop()),
            KeyCode::Char(typed)
                if !typed.is_control() && self.filter.chars().count() < MAX_FILTER_CHARS =>
            {
                self.filter.push(typed)
            }
            KeyCode::Up | KeyCode::Down | KeyCode::PageUp | KeyCode::PageDown => {
                return self.on_browse_key(code);
            }
            _ => return,
        }

        self.refresh_rows();
    }

    fn on_browse_key(&mut self, code: KeyCode) {
        let page = isize::try_from(self.page_size.max(2) - 1).unwrap_or(isize::MAX);
        match code {
            KeyCode::Up | KeyCode::Char('k') => self.move_by(-1),
            KeyCode::Down | KeyCode::Char('j') => self.move_by(1),
            KeyCode::PageUp => self.move_by(-page),
            KeyCode::PageDown => self.move_by(page),
            KeyCode::Home | KeyCode::Char('g') => self.move_by(isize::MIN),
            KeyCode::End | KeyCode::Char('G') => self.move_by(isize::MAX),
            KeyCode::Char('/') => self.is_typing = true,
            KeyCode::Char('s') => self.sort_by(self.sort.next(), false),
            KeyCode::Char('r') => self.sort_by(self.sort, !self.reverse),
            KeyCode::Char('?') if self.pane == Pane::Help => self.pane = Pane::None,
            KeyCode::Char('?') => self.open_pane(Pane::Help),
            KeyCode::Enter if self.pane != Pane::None => self.pane = Pane::None,
            KeyCode::Enter => {
                if let Some(&i) = self.filtered.get(self.cursor) {
                    self.open_pane(Pane::Lock(self.rows[i].lock.clone()));
                }
            }
            _ => {}
        }
    }

    fn open_pane(&mut self, pane: Pane) {
        self.pane = pane;
        self.scroll = 0;
    }

    fn sort_by(&mut self, sort: Sort, reverse: bool) {
        self.sort = sort;
        self.reverse = reverse;
        self.refresh_rows();
    }

    /// Scrolls the pane if one is open. Otherwise moves the selection, which then follows its lock.
    fn move_by(&mut self, step: isize) {
        if self.pane != Pane::None {
            self.scroll = self.scroll.saturating_add_signed(step);
            return;
        }

        self.cursor = self
            .cursor
            .saturating_add_signed(step)
            .min(self.filtered.len().saturating_sub(1));

        let selected = self
            .filtered
            .get(self.cursor)
            .map(|&i| self.rows[i].lock.resource.clone());
        // In the first row the selection does not follow its lock, so that the top stays visible.
        self.selected = if self.cursor > 0 { selected } else { None };
    }

    /// Filters and sorts the rows again. The selection stays with its lock, else at its position.
    fn refresh_rows(&mut self) {
        let filter = Filter::new(&self.filter);
        let is_match =
            |row: &Row| filter.matches(row.lock.resource.as_str(), row.lock.holders.iter());
        let mut filtered: Vec<usize> = (0..self.rows.len())
            .filter(|&i| is_match(&self.rows[i]))
            .collect();

        filtered.sort_by(|&a, &b| {
            let a = &self.rows[a];
            let b = &self.rows[b];
            let order = self.sort.compare(a, b);
            if self.reverse { order.reverse() } else { order }
                .then_with(|| a.lock.resource.cmp(&b.lock.resource))
        });
        self.filtered = filtered;

        let find = |name| {
            self.filtered
                .iter()
                .position(|&i| &self.rows[i].lock.resource == name)
        };
        let position = self
            .selected
            .as_ref()
            .map_or(0, |name| find(name).unwrap_or(self.cursor));
        self.cursor = position.min(self.filtered.len().saturating_sub(1));
    }

    /// Scrolls as little as needed to show the cursor, and returns the visible positions.
    fn scroll_to_cursor(&mut self, height: usize) -> Range<usize> {
        self.page_size = height;
        let max = self.filtered.len().saturating_sub(height);
        self.offset = self
            .offset
            .min(max)
            .min(self.cursor)
            .max((self.cursor + 1).saturating_sub(height));

        self.offset
            ..(self.offset + height)
                .min(self.filtered.len())
                .max(self.offset)
    }
}

impl Sort {
    /// Its name on the screen.
    pub fn name(self) -> &'static str {
        match self {
            Sort::Name => "name",
            Sort::Age => "age",
            Sort::Waiters => "waiters",
            Sort::HandOffs => "hand-offs",
        }
    }

    fn next(self) -> Sort {
        match self {
            Sort::Name => Sort::Age,
            Sort::Age => Sort::Waiters,
            Sort::Waiters => Sort::HandOffs,
            Sort::HandOffs => Sort::Name,
        }
    }

    fn compare(self, a: &Row, b: &Row) -> Ordering {
        let age = |row: &Row| {
            row.lock
                .holders
                .iter()
                .filter_map(|holder| holder.since)
                .max()
        };
        match self {
            Sort::Name => a.lock.resource.cmp(&b.lock.resource),
            Sort::Age => age(b).cmp(&age(a)),
            Sort::Waiters => b.lock.waiter_count().cmp(&a.lock.waiter_count()),
            Sort::HandOffs => b.hand_offs.total_cmp(&a.hand_offs),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fixtures::{claim, lock_with, snapshot};
    use leasehold::{ClaimInfo, ClientInfo};
    use std::assert_matches;

    fn lock(name: &str, age: u64, waiters: usize) -> Inspection {
        let mut holder = claim(1, age, age * 1000, 0);
        holder.client_info = Some(ClientInfo {
            host: "Host-7".into(),
            pid: 7,
            program: "p".into(),
            label: None,
        });
        lock_with(name, vec![holder], vec![ClaimInfo::default(); waiters])
    }

    fn model() -> Model {
        let mut model = Model::new(Duration::from_secs(1));
        model.update(snapshot(
            0,
            vec![lock("a:1", 5, 0), lock("a:2", 50, 2), lock("b:1", 7, 1)],
        ));
        model
    }

    fn names(model: &mut Model) -> Vec<String> {
        model
            .visible_rows(100)
            .0
            .iter()
            .map(|row| row.lock.resource.to_string())
            .collect()
    }

    fn selected(model: &mut Model) -> String {
        let (rows, i) = model.visible_rows(100);
        rows[i].lock.resource.to_string()
    }

    fn press(model: &mut Model, keys: &str) {
        for key in keys.chars() {
            let code = match key {
                '\n' => KeyCode::Enter,
                '\u{1b}' => KeyCode::Esc,
                '\u{8}' => KeyCode::Backspace,
                key => KeyCode::Char(key),
            };
            assert_eq!(
                model.on_key(KeyEvent::from(code)),
                KeyEffect::Nothing,
                "{key:?}"
            );
        }
    }

    #[test]
    fn rows_are_sorted_by_name_age_waiters_and_hand_offs() {
        let mut model = model();
        let locks = vec![lock("a:1", 5, 0), lock("a:2", 50, 2), lock("b:1", 1, 1)];
        model.update(snapshot(1000, locks));
        let mut orders = Vec::new();
        for _ in 0..5 {
            orders.push((model.sort.name(), names(&mut model).join(" ")));
            press(&mut model, "s");
        }

        let expected = [
            ("name", "a:1 a:2 b:1"),
            ("age", "a:2 a:1 b:1"),
            ("waiters", "a:2 b:1 a:1"),
            ("hand-offs", "b:1 a:1 a:2"),
        ];
        assert_eq!(
            orders[..4],
            expected.map(|(sort, order)| (sort, order.to_string()))
        );
        assert_eq!(orders[4].0, "name");

        model.sort = Sort::Name;
        press(&mut model, "r");
        assert_eq!(names(&mut model), ["b:1", "a:2", "a:1"]);
    }

    #[test]
    fn filter_matches_name_holder_or_glob() {
        let mut model = model();

        for (filter, expected) in [
            ("A:", vec!["a:1", "a:2"]),
            ("host-7", vec!["a:1", "a:2", "b:1"]),
            ("*:1", vec!["a:1", "b:1"]),
            ("a?2", vec!["a:2"]),
            ("zz", vec![]),
        ] {
            press(&mut model, &format!("/{filter}"));
            assert_eq!(names(&mut model), expected, "{filter}");
            press(&mut model, "\u{1b}");
            assert_eq!(names(&mut model).len(), 3);
        }

        press(&mut model, "/a:2x\u{8}\n");
        assert_eq!(
            (names(&mut model), model.is_typing),
            (vec!["a:2".to_string()], false)
        );

        press(&mut model, "\u{1b}");
        assert_eq!(model.on_key(KeyEvent::from(KeyCode::Esc)), KeyEffect::Quit);
    }

    #[test]
    fn filter_input_takes_letters_but_ctrl_c_quits() {
        let mut model = model();
        press(&mut model, "/qsrp?j");
        assert_eq!((model.filter.as_str(), model.is_paused), ("qsrp?j", false));
        assert_eq!(
            model.on_key(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL)),
            KeyEffect::Interrupt
        );
    }

    #[test]
    fn selection_follows_its_lock_except_in_first_row() {
        let mut model = model();
        press(&mut model, "s");
        assert_eq!(selected(&mut model), "a:2");

        press(&mut model, "j");
        assert_eq!(selected(&mut model), "b:1");

        press(&mut model, "ss");
        assert_eq!(selected(&mut model), "b:1");

        press(&mut model, "s");
        assert_eq!(
            (model.sort, selected(&mut model).as_str()),
            (Sort::Name, "b:1")
        );

        model.update(snapshot(1000, vec![lock("a:1", 5, 0)]));
        assert_eq!(selected(&mut model), "a:1");

        model.update(snapshot(2000, vec![]));
        assert_eq!(model.visible_rows(10).0.len(), 0);

        press(&mut model, "jk\n");
        assert_eq!(model.pane, Pane::None);
    }

    #[test]
    fn selected_row_is_always_visible() {
        let mut model = Model::new(Duration::from_secs(1));
        model.update(snapshot(
            0,
            (0..100).map(|i| lock(&format!("l{i:03}"), i, 0)).collect(),
        ));

        for (keys, height) in [
            (vec![KeyCode::End], 5),
            (vec![KeyCode::PageUp; 3], 5),
            (vec![], 1),
            (vec![], 50),
            (vec![KeyCode::PageDown], 0),
            (vec![KeyCode::Home], 3),
        ] {
            for key in keys {
                let _ = model.on_key(KeyEvent::from(key));
            }
            let (rows, i) = model.visible_rows(height);

            let count = rows.len();

            assert!(
                count <= height && (height == 0 || i < count),
                "{height}: {i} of {count}"
            );
        }
    }

    #[test]
    fn pane_stays_open_when_its_lock_is_free() {
        let mut model = model();
        press(&mut model, "j\n");
        assert_matches!(&model.pane, Pane::Lock(shown) if shown.waiters.len() == 2);
        model.update(snapshot(1000, vec![lock("a:1", 6, 0)]));
        assert_eq!(
            model.pane,
            Pane::Lock(Inspection::free(ResourceName::new("a:2").unwrap()))
        );
        press(&mut model, "\u{1b}");
        assert_eq!(model.pane, Pane::None);
    }

    #[test]
    fn outage_starts_at_first_failed_poll() {
        let mut model = model();
        model.on_failure(Duration::from_secs(3), "x".into());
        model.on_failure(Duration::from_secs(4), "y".into());
        assert_eq!(
            model.health.down,
            Some((Duration::from_secs(3), "y".into()))
        );
        assert_eq!(
            (names(&mut model).len(), model.tracker.totals()),
            (3, (3, 3))
        );
        model.update(snapshot(5000, vec![]));
        assert_eq!(model.health.down, None);
    }

    #[test]
    fn p_key_toggles_pause() {
        let mut model = model();
        assert_eq!(
            model.on_key(KeyEvent::from(KeyCode::Char('p'))),
            KeyEffect::Pause(true)
        );
        assert_eq!(
            model.on_key(KeyEvent::from(KeyCode::Char('p'))),
            KeyEffect::Pause(false)
        );
    }
}
