//! Locks as rows of text, and the columns that fit a screen.

use super::model::Row;
use super::view::TextKind;
use crate::output::view;
use leasehold::{ClaimInfo, ClaimState};
use ratatui::text::Span;

/// The texts of a row.
pub struct Cells {
    texts: [String; FIELD_COUNT],
    pub style: TextKind,
}

const FIELD_COUNT: usize = 10;

/// A property of a lock, in the order of the columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Name,
    Holder,
    HeldFor,
    LeaseLeft,
    Waiters,
    Permits,
    HandOffs,
    Losses,
    Claim,
    Token,
}

/// A column that is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column {
    /// The property that it shows.
    pub field: Field,
    /// The heading.
    pub title: &'static str,
    /// The width, in terminal cells.
    pub width: u16,
}

/// The columns of a fixed width, the most important first.
const FIXED_COLUMNS: [Column; 8] = [
    Column {
        field: Field::Waiters,
        title: "WAIT",
        width: 5,
    },
    Column {
        field: Field::HeldFor,
        title: "HELD",
        width: 7,
    },
    Column {
        field: Field::LeaseLeft,
        title: "LEFT",
        width: 9,
    },
    Column {
        field: Field::Permits,
        title: "PERMITS",
        width: 7,
    },
    Column {
        field: Field::HandOffs,
        title: "HAND-OFF/S",
        width: 10,
    },
    Column {
        field: Field::Token,
        title: "TOKEN",
        width: 16,
    },
    Column {
        field: Field::Losses,
        title: "LOST",
        width: 7,
    },
    Column {
        field: Field::Claim,
        title: "CLAIM",
        width: 9,
    },
];

const MIN_NAME_WIDTH: u16 = 14;

/// The minimum width of the holder's column on a narrow screen, and on a wide one.
const MIN_HOLDER_WIDTH: [u16; 2] = [18, 30];

const WIDE_SCREEN_WIDTH: u16 = 80;

impl Cells {
    /// Formats a row.
    pub fn new(row: &Row) -> Cells {
        let holders = &row.lock.holders;
        let active: Vec<&ClaimInfo> = holders
            .iter()
            .filter(|holder| holder.state != ClaimState::Cooldown)
            .collect();
        let holder = active.first().copied().or(holders.first());
        let dash = || String::from("-");

        let [name, mut held_by, mut held, lease_left] = if active.is_empty() {
            view::summary_columns(&row.lock, holders.iter())
        } else {
            view::summary_columns(&row.lock, active.iter().copied())
        };
        if active.is_empty() && !holders.is_empty() {
            held_by = "(in cooldown)".into();
            held = dash();
        }

        let texts = [
            name,
            held_by,
            held,
            lease_left,
            view::waiter_count(&row.lock),
            if view::has_permits(&row.lock) {
                view::permits_text(&row.lock, holders)
            } else {
                String::new()
            },
            if row.hand_offs == 0.0 {
                "0".into()
            } else {
                format_rate(row.hand_offs)
            },
            if row.losses == 0 {
                dash()
            } else {
                row.losses.to_string()
            },
            holder
                .and_then(|holder| holder.claim)
                .map_or_else(dash, |claim| short_claim(&claim.to_string())),
            holder
                .and_then(|holder| holder.token)
                .map_or_else(dash, |token| token.to_string()),
        ];

        let is_revoked = holder.is_some_and(|holder| holder.state == ClaimState::Revoked);
        let style = if is_revoked || row.losses > 0 {
            TextKind::Alert
        } else if row.lock.waiter_count() == 0 && !row.lock.has_more_waiters {
            TextKind::Plain
        } else {
            TextKind::Warning
        };

        Cells { texts, style }
    }

    /// Returns the text of one field.
    pub fn text(&self, field: Field) -> &str {
        &self.texts[field as usize]
    }

    fn width(&self, field: Field) -> u16 {
        u16::try_from(Span::raw(self.text(field)).width()).unwrap_or(u16::MAX)
    }
}

/// Chooses the columns that fit: always the name, then the holder, then the others by importance.
pub fn fit_columns(width: u16, cells: &[Cells]) -> Vec<Column> {
    // Each column after the name also takes one cell as a separator.
    let mut spare = width.saturating_sub(MIN_NAME_WIDTH);
    let min_holder = MIN_HOLDER_WIDTH[usize::from(width >= WIDE_SCREEN_WIDTH)];
    let has_holder = spare > min_holder;
    if has_holder {
        spare -= min_holder + 1;
    }

    let has_permits = cells
        .iter()
        .any(|cells| !cells.text(Field::Permits).is_empty());
    let mut fixed = Vec::new();
    for column in FIXED_COLUMNS {
        if spare > column.width && (has_permits || column.field != Field::Permits) {
            spare -= column.width + 1;
            fixed.push(column);
        }
    }
    fixed.sort_by_key(|column| column.field as usize);

    let max_width = |field| {
        cells
            .iter()
            .map(|cells| cells.width(field))
            .max()
            .unwrap_or(0)
    };
    // The name and the holder share the remaining width. The name gets what it needs, up to half of
    // it, or more if the holders are short.
    let shared_width = MIN_NAME_WIDTH.min(width) + spare + if has_holder { min_holder } else { 0 };
    let name = if has_holder {
        let unused_by_holder = shared_width.saturating_sub(max_width(Field::Holder));
        let max_name_width = (shared_width / 2)
            .max(unused_by_holder)
            .clamp(MIN_NAME_WIDTH, shared_width - min_holder);
        max_width(Field::Name).clamp(MIN_NAME_WIDTH, max_name_width)
    } else {
        shared_width
    };

    let mut columns = vec![Column {
        field: Field::Name,
        title: "RESOURCE",
        width: name,
    }];
    if has_holder {
        columns.push(Column {
            field: Field::Holder,
            title: "HELD BY",
            width: shared_width - name,
        });
    }
    columns.extend(fixed);
    columns
}

/// Shortens a claim id of 32 digits to the first four, which belong to its client, and the last
/// four.
fn short_claim(claim: &str) -> String {
    format!("{}…{}", &claim[..4], &claim[claim.len() - 4..])
}

/// Formats a rate, which is always a lower bound.
pub fn format_rate(rate: f64) -> String {
    let decimals = usize::from(rate > 0.0 && rate < 100.0);
    format!("≥{rate:.decimals$}")
}
