//! Fills in `sql/edit.sql`, whose rules are in the core's `table/take.rs`.
//!
//! A statement cannot loop over a record's lines here, so it cannot grant to other claims. For the
//! claims of the edit, a fixed number of replacements is enough. Each reads its old line from the
//! unchanged `body`.

use super::TOKENS_PER_WRITE;
use super::literals::{fill, integer, literal, text};
use leasehold_core::ResourceName;
use leasehold_core::table::{Edit, EditAction, LineEdit, TAKES_MARK};
use std::time::Duration;

/// The time since the record's time base.
const ELAPSED: &str = "(@leasehold_now - time_base)";

const NEWLINE: &str = "X'0a'";

const HEADER: &str = "SUBSTRING_INDEX(body, X'0a', 1)";
const STATE_FIELD: u32 = 3;
const OPEN_UNTIL_FIELD: u32 = 4;
const UNCLAIMED_FIELD: u32 = 5;

/// Returns the statement. Its log is `number` if it has changed an existing row.
pub(super) fn edit_sql(name: &ResourceName, edit: &Edit, number: u64, time_base: &str) -> String {
    let may_write = format!(
        "VALUES(version) > version AND IF(body = '', VALUES(body) <> '', {})",
        if_open(edit, &may_edit(edit))
    );
    let values = [
        ("{time_base}", time_base),
        ("{name}", &text(name.as_str())),
        ("{number}", &integer(number)),
        ("{new_record}", &text(&edit.new_record)),
        ("{may_write}", &may_write),
        ("{edited}", &edited_record(edit)),
    ];
    fill(include_str!("sql/edit.sql"), &values)
}

/// A condition on a row that is true if it takes the edit, and the first of its claims is due.
pub(super) fn is_first_due(edit: &Edit) -> String {
    let is_due = edit.lines.first().map_or("FALSE".to_owned(), is_due);
    if_open(edit, &format!("{} AND {is_due}", may_edit(edit)))
}

/// Only the header of an open record has the numbers that `condition` reads.
fn if_open(edit: &Edit, condition: &str) -> String {
    let start = format!("SUBSTRING_INDEX({HEADER}, ' ', {STATE_FIELD})");
    let [edits, takes] = ['e', 't'].map(|state| text(&format!("1 {} {state}", edit.capacity)));
    format!("IF({start} IN ({edits}, {takes}), {condition}, FALSE)")
}

fn may_edit(edit: &Edit) -> String {
    let mut conditions = vec![
        format!("{ELAPSED} < {}", number(HEADER, OPEN_UNTIL_FIELD)),
        format!("NOT {}", has(&literal("\n+"))),
    ];
    conditions.extend(edit.lines.iter().map(has_expected_line));
    if !edit.may_queue() {
        conditions.push(has_room(edit));
    }

    let all_clients_take = format!(
        "{} = {}",
        count("body", "\ni "),
        count("body", &format!(" {TAKES_MARK}"))
    );
    conditions.push(if edit.capacity == 1 {
        all_clients_take
    } else {
        let has_waiters = has(&literal("\nw "));
        format!(
            "(NOT {has_waiters} AND {} OR {all_clients_take})",
            has_room(edit)
        )
    });
    conditions.join(" AND ")
}

fn has_expected_line(line: &LineEdit) -> String {
    match line.action {
        EditAction::Join | EditAction::Try => {
            format!("NOT {}", has(&text(&format!(" {} ", line.claim))))
        }
        EditAction::Renew => has(&hold_start(line)),
        EditAction::Take => has(&entry_start(line)),
        EditAction::Repeat | EditAction::Leave => {
            format!(
                "({} OR {})",
                has(&hold_start(line)),
                has(&entry_start(line))
            )
        }
    }
}

/// The permits that no claim holds or waits for after the edit.
fn unclaimed_permits(edit: &Edit) -> String {
    format!(
        "({} - ({}))",
        number(HEADER, UNCLAIMED_FIELD),
        integer(edit.added_permits())
    )
}

fn has_room(edit: &Edit) -> String {
    format!("{} >= 0", unclaimed_permits(edit))
}

/// A waiter is due if those behind it account for all the permits that are lacking.
fn is_due(line: &LineEdit) -> String {
    let behind = format!("SUBSTRING_INDEX(body, {}, -1)", entry_start(line));
    format!(
        "{} + {} >= 0",
        number(HEADER, UNCLAIMED_FIELD),
        count(&behind, "\nw ")
    )
}

fn edited_record(edit: &Edit) -> String {
    let client_start = text(&format!("\ni {} ", edit.client()));
    let mut old_lines = format!("SUBSTRING(body, LOCATE({NEWLINE}, body))");
    old_lines = replace_line(&old_lines, &client_start, "''");

    let mut new_lines = String::new();
    let mut tokens = 0;
    for line in &edit.lines {
        let token = format!("version * {TOKENS_PER_WRITE} + {tokens}");
        tokens += u32::from(line.action.is_claim());

        if line.action.is_new() {
            new_lines += &format!("{}, {NEWLINE}, ", new_line(edit, line, &token));
        } else {
            old_lines = edit_line(&old_lines, line, &token);
        }
    }

    format!(
        "IF({} = {}, '', CONCAT({}, {old_lines}, {new_lines}{}))",
        unclaimed_permits(edit),
        integer(edit.capacity),
        new_header(edit),
        client_line(edit)
    )
}

fn new_line(edit: &Edit, line: &LineEdit, token: &str) -> String {
    let hold = new_hold(line, token);
    if !edit.may_queue() {
        return hold;
    }

    let end = time_in(line.terms.entry_ttl);
    let entry = entry(line, &integer(line.no.0), ELAPSED, &end);
    format!("IF({}, {hold}, {entry})", has_room(edit))
}

/// Replaces the existing line of a claim in `lines`.
fn edit_line(lines: &str, line: &LineEdit, token: &str) -> String {
    let (hold_start, entry_start) = (hold_start(line), entry_start(line));
    let holds = has(&hold_start);
    let any_start = format!("IF({holds}, {hold_start}, {entry_start})");
    let taken_or = |entry: &str| {
        let (is_due, hold) = (is_due(line), new_hold(line, token));
        format!("CONCAT({NEWLINE}, IF({is_due}, {hold}, {entry}))")
    };

    match line.action {
        EditAction::Renew => {
            let old_token = field(&rest_of_line(&hold_start), 1);
            replace_line(lines, &hold_start, &extended_hold(line, &old_token))
        }
        EditAction::Take => {
            let old_entry = format!("SUBSTRING({}, 2)", whole_line(&entry_start));
            replace_line(lines, &entry_start, &taken_or(&old_entry))
        }
        EditAction::Repeat => {
            let granted_again = extended_hold(line, token);
            let taken = taken_or(&refreshed_entry(line));
            let replacement = format!("IF({holds}, {granted_again}, {taken})");
            replace_line(lines, &any_start, &replacement)
        }
        _ => replace_line(lines, &any_start, "''"),
    }
}

fn new_header(edit: &Edit) -> String {
    let pause = (!edit.pause.is_zero()).then_some(edit.pause);
    let until = |has_room| {
        let old = number(HEADER, OPEN_UNTIL_FIELD);
        let lifetimes = edit.lines.iter().filter_map(|line| line.lifetime(has_room));
        match lifetimes.chain(pause).min() {
            Some(shortest) => format!("LEAST({old}, {})", time_in(shortest)),
            None => old,
        }
    };

    let (state_with_room, state_without) = match (pause, edit.capacity) {
        (Some(_), _) => ('p', 'p'),
        (None, 1) => ('t', 't'),
        (None, _) => ('e', 't'),
    };
    format!(
        "CONCAT_WS(' ', 1, {}, IF({}, CONCAT('{state_with_room} ', {}), CONCAT('{state_without} ', {})), {})",
        integer(edit.capacity),
        has_room(edit),
        until(true),
        until(false),
        unclaimed_permits(edit)
    )
}

fn new_hold(line: &LineEdit, token: &str) -> String {
    let start = text(&format!("h {} {}", line.claim, line.permits));
    let end = time_in(line.terms.ttl);
    let delay = integer(line.terms.lock_delay.as_micros());
    format!("CONCAT_WS(' ', {start}, {token}, {ELAPSED}, {end}, {delay}, 'l 1')")
}

fn extended_hold(line: &LineEdit, token: &str) -> String {
    let start = hold_start(line);
    let old = rest_of_line(&start);

    let since = field(&old, 2);
    let end = format!("GREATEST({}, {})", number(&old, 3), time_in(line.terms.ttl));
    let delay = format!(
        "GREATEST({}, {})",
        number(&old, 4),
        integer(line.terms.lock_delay.as_micros())
    );
    let changes = number(&old, 6);
    format!("CONCAT({start}, CONCAT_WS(' ', {token}, {since}, {end}, {delay}, 'l', {changes} + 1))")
}

/// Only a later request may shorten an entry.
fn refreshed_entry(line: &LineEdit) -> String {
    let old = rest_of_line(&entry_start(line));
    let (old_number, new_number) = (number(&old, 1), integer(line.no.0));
    let (old_end, new_end) = (number(&old, 3), time_in(line.terms.entry_ttl));

    entry(
        line,
        &format!("GREATEST({old_number}, {new_number})"),
        &field(&old, 2),
        &format!("IF({new_number} > {old_number}, {new_end}, GREATEST({old_end}, {new_end}))"),
    )
}

fn entry(line: &LineEdit, number: &str, since: &str, end: &str) -> String {
    let start = text(&format!("w {} {}", line.claim, line.permits));
    let margin = integer(line.terms.heartbeat_interval.as_micros());
    let delay = integer(line.terms.lock_delay.as_micros());
    format!("CONCAT_WS(' ', {start}, {number}, {since}, {end}, {margin}, {delay})")
}

/// Yields the client's line if it holds or waits afterwards.
fn client_line(edit: &Edit) -> String {
    let line = text(&edit.client_line);
    let own_lines = || {
        edit.lines
            .iter()
            .filter(|line| line.claim.to_string().starts_with(edit.client()))
    };
    if own_lines().any(|line| line.action != EditAction::Leave) {
        return line;
    }

    // This is the whole text unless more claims start like that than leave.
    let all_as_holds = format!("REPLACE(body, {}, {})", literal("\nw "), literal("\nh "));
    let start = text(&format!("\nh {}", edit.client()));
    let before_remaining_claim = format!(
        "SUBSTRING_INDEX({all_as_holds}, {start}, {})",
        own_lines().count() + 1
    );
    format!("IF(LENGTH({before_remaining_claim}) = LENGTH(body), '', {line})")
}

/// The start of a holder's line, from the newline before it up to its token.
fn hold_start(line: &LineEdit) -> String {
    text(&format!("\nh {} {} ", line.claim, line.permits))
}

/// The start of a waiter's line, from the newline before it up to its request number.
fn entry_start(line: &LineEdit) -> String {
    text(&format!("\nw {} {} ", line.claim, line.permits))
}

fn time_in(duration: Duration) -> String {
    format!("{ELAPSED} + {}", integer(duration.as_micros()))
}

fn has(part: &str) -> String {
    format!("(LOCATE({part}, body) > 0)")
}

fn count(value: &str, part: &str) -> String {
    format!(
        "((LENGTH({value}) - LENGTH(REPLACE({value}, {}, ''))) DIV {})",
        literal(part),
        part.len()
    )
}

fn replace_line(value: &str, start: &str, replacement: &str) -> String {
    format!("REPLACE({value}, {}, {replacement})", whole_line(start))
}

fn whole_line(start: &str) -> String {
    format!("CONCAT({start}, {})", rest_of_line(start))
}

fn rest_of_line(start: &str) -> String {
    format!("SUBSTRING_INDEX(SUBSTRING_INDEX(body, {start}, -1), {NEWLINE}, 1)")
}

/// Fields count from 1.
fn field(value: &str, position: u32) -> String {
    format!("SUBSTRING_INDEX(SUBSTRING_INDEX({value}, ' ', {position}), ' ', -1)")
}

fn number(value: &str, position: u32) -> String {
    format!("CAST({} AS SIGNED)", field(value, position))
}
