//! Locks as rows of text, and the columns that fit a screen.

use super::model::Row;
use super::view::TextKind;
use crate::output::view;
use leasehold::ClaimState;
use ratatui::text::Span;

/// Some stores list at most this many waiters per lock.
const MOST_WAITERS: usize = 1000;

/// The texts of a row.
pub struct Cells {
    texts: [String; FIELDS],
    pub look: TextKind,
}

const FIELDS: usize = 10;

/// A property of a lock, in the order of the columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Name,
    Who,
    Held,
    Left,
    Wait,
    Permits,
    HandOffs,
    RanOut,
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
const FIXED: [Column; 8] = [
    Column { field: Field::Wait, title: "WAIT", width: 5 },
    Column { field: Field::Held, title: "HELD", width: 7 },
    Column { field: Field::Left, title: "LEFT", width: 9 },
    Column { field: Field::Permits, title: "PERMITS", width: 7 },
    Column { field: Field::HandOffs, title: "HAND-OFF/S", width: 10 },
    Column { field: Field::Token, title: "TOKEN", width: 16 },
    Column { field: Field::RanOut, title: "RAN OUT", width: 7 },
    Column { field: Field::Claim, title: "CLAIM", width: 9 },
];

const NAME_MIN: u16 = 14;

/// On a narrow screen, and on a wide one.
const WHO_MIN: [u16; 2] = [18, 30];

const USUAL: u16 = 80;

impl Cells {
    /// Formats a row.
    pub fn new(row: &Row) -> Cells {
        let (holders, waiters) = (&row.lock.holders, &row.lock.waiters);
        let holder = holders.first();
        let dash = || String::from("-");
        let [name, who, held, left] = view::summary_columns(&row.lock);
        let texts = [
            name,
            who,
            held,
            left,
            count(waiters.len()),
            match view::has_permits(&row.lock) {
                true => view::permits_text(&row.lock, holders),
                false => String::new(),
            },
            if row.hand_offs == 0.0 { "0".into() } else { short_rate(row.hand_offs) },
            if row.ran_out == 0 { dash() } else { row.ran_out.to_string() },
            holder
                .and_then(|holder| holder.claim)
                .map_or_else(dash, |claim| short_claim(&claim.to_string())),
            holder.and_then(|holder| holder.token).map_or_else(dash, |token| token.to_string()),
        ];
        let is_taken = holder.is_some_and(|holder| holder.state == ClaimState::Revoked);
        let look = if is_taken || row.ran_out > 0 {
            TextKind::Bad
        } else if waiters.is_empty() {
            TextKind::Plain
        } else {
            TextKind::Note
        };
        Cells { texts, look }
    }

    /// Returns the text of one field.
    pub fn of(&self, field: Field) -> &str {
        &self.texts[field as usize]
    }

    fn width(&self, field: Field) -> u16 {
        u16::try_from(Span::raw(self.of(field)).width()).unwrap_or(u16::MAX)
    }
}

/// Chooses the columns that fit: always the name, then the holder, then the others by importance.
pub fn columns(width: u16, cells: &[Cells]) -> Vec<Column> {
    let mut left = width.saturating_sub(NAME_MIN);
    let who_min = WHO_MIN[usize::from(width >= USUAL)];
    let with_who = left > who_min;
    if with_who {
        left -= who_min + 1;
    }
    let with_permits = cells.iter().any(|cells| !cells.of(Field::Permits).is_empty());
    let mut fixed = Vec::new();
    for column in FIXED {
        if left > column.width && (with_permits || column.field != Field::Permits) {
            left -= column.width + 1;
            fixed.push(column);
        }
    }
    fixed.sort_by_key(|column| column.field as usize);
    let natural = |field| cells.iter().map(|cells| cells.width(field)).max().unwrap_or(0);
    let both = NAME_MIN.min(width) + left + if with_who { who_min } else { 0 };
    let name = match with_who {
        true => natural(Field::Name).clamp(
            NAME_MIN,
            (both / 2)
                .max(both.saturating_sub(natural(Field::Who)))
                .clamp(NAME_MIN, both - who_min),
        ),
        false => both,
    };
    let mut columns = vec![Column { field: Field::Name, title: "RESOURCE", width: name }];
    if with_who {
        columns.push(Column { field: Field::Who, title: "HELD BY", width: both - name });
    }
    columns.extend(fixed);
    columns
}

/// Formats a number of waiters, as a lower bound if the store may have capped it.
pub fn count(waiters: usize) -> String {
    if waiters == MOST_WAITERS { format!("≥{waiters}") } else { waiters.to_string() }
}

/// Returns the first digits of a claim id, which identify its client, and the last ones.
fn short_claim(claim: &str) -> String {
    format!("{}…{}", &claim[..4], &claim[claim.len() - 4..])
}

/// Formats a rate, which is always a lower bound.
pub fn short_rate(rate: f64) -> String {
    let decimals = usize::from(rate > 0.0 && rate < 100.0);
    format!("≥{rate:.decimals$}")
}
