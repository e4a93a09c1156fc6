//! Executes an edit of a record with `sql/edit.sql`.
//!
//! A statement cannot loop over a record's lines here, so it cannot grant to waiters. For holders,
//! a fixed number of replacements is enough. Each reads its old line from the unchanged `body`.

use super::literals::{fill, literal};
use super::session::{ScriptError, Session};
use super::{TOKENS_PER_WRITE, column, errors, parse_row, put, select_sql};
use crate::engines::record::store::{Stored, Write};
use crate::error::Error;
use leasehold_core::ResourceName;
use leasehold_core::table::{Edit, EditAction, LineEdit};

/// The time since the record's time base.
const ELAPSED: &str = "(@leasehold_now - time_base)";

const NEWLINE: &str = "X'0a'";

const HEADER: &str = "SUBSTRING_INDEX(body, X'0a', 1)";
const OPEN_UNTIL_FIELD: u32 = 4;
const FREE_PERMITS_FIELD: u32 = 5;

pub(super) async fn execute(
    session: &Session,
    name: &ResourceName,
    edit: &Edit,
) -> Result<Write, Error> {
    const READ_INDEX: usize = 2;

    let name = literal(name.as_str());
    let read = select_sql(&format!("name = {name}"));
    let script = vec![
        put::begin_sql(),
        edit_sql(&name, edit),
        read.clone(),
        put::READ_LOG.to_owned(),
    ];

    let results = match session.run_script(script).await {
        Ok(results) => results,
        Err(ScriptError { index, error }) if index >= READ_INDEX => {
            return Err(error.with_unknown_outcome());
        }
        // The engine then swaps, which needs less room.
        Err(ScriptError { error, .. }) if errors::is_too_large(&error) => {
            let results = session
                .run_script(vec![read])
                .await
                .map_err(|failure| failure.error)?;
            let stored = results[0]
                .rows
                .first()
                .map_or(Ok(Stored::absent()), parse_row)?;
            return Ok(Write::Conflict(stored));
        }
        Err(ScriptError { error, .. }) => return Err(error),
    };

    let (Some(record), Some(log)) = (
        results[READ_INDEX].rows.first(),
        results[READ_INDEX + 1].rows.first(),
    ) else {
        return Err(Error::unavailable("the lock's row was deleted").with_unknown_outcome());
    };
    let has_written = match column::<String>(log, 0)?.as_str() {
        "" => !edit.new_record.is_empty(),
        log => log == "1",
    };
    Ok(Write::of_edit(edit, has_written, parse_row(record)?))
}

fn edit_sql(name: &str, edit: &Edit) -> String {
    let is_open = format!("body LIKE '1 {} e %'", edit.capacity);
    let values = [
        ("{name}", name),
        ("{is_open}", &is_open),
        ("{new_record}", &literal(&edit.new_record)),
        ("{may_edit}", &may_edit(edit)),
        ("{edited}", &edited_record(edit)),
    ];
    fill(include_str!("sql/edit.sql"), &values)
}

fn may_edit(edit: &Edit) -> String {
    let lacks = |text: &str| format!("LOCATE({}, body) = 0", literal(text));
    let mut conditions = vec![
        format!("{ELAPSED} < {}", number(HEADER, OPEN_UNTIL_FIELD)),
        lacks("\n+"),
        lacks("\nw "),
    ];

    for line in &edit.lines {
        conditions.push(if line.action.is_new() {
            lacks(&format!("\nh {}", line.claim))
        } else {
            format!("LOCATE({}, body) > 0", start_of(line))
        });
    }
    if edit.lines.iter().any(|line| line.action.is_new()) {
        conditions.push(format!("{} >= 0", free_permits(edit)));
    }
    conditions.join(" AND ")
}

fn free_permits(edit: &Edit) -> String {
    format!(
        "({} - ({}))",
        number(HEADER, FREE_PERMITS_FIELD),
        edit.added_permits()
    )
}

fn edited_record(edit: &Edit) -> String {
    let client_start = literal(&format!("\ni {} ", edit.client()));
    let mut old_lines = format!("SUBSTRING(body, LOCATE({NEWLINE}, body))");
    old_lines = replace_line(&old_lines, &client_start, "''");

    let mut new_lines = String::new();
    let mut tokens = 0;
    for line in &edit.lines {
        let token = format!("version * {TOKENS_PER_WRITE} + {tokens}");
        tokens += u32::from(line.action.is_claim());

        let replacement = match line.action {
            EditAction::Join | EditAction::Try => {
                new_lines += &format!("{}, {NEWLINE}, ", new_hold(line, &token));
                continue;
            }
            EditAction::Repeat => extended_hold(line, &token),
            EditAction::Renew => extended_hold(line, &field(&rest_of_line(&start_of(line)), 1)),
            EditAction::Leave => "''".to_owned(),
        };
        old_lines = replace_line(&old_lines, &start_of(line), &replacement);
    }

    format!(
        "IF({} = {}, '', CONCAT({}, {old_lines}, {new_lines}{}))",
        free_permits(edit),
        edit.capacity,
        new_header(edit),
        client_line(edit)
    )
}

fn new_header(edit: &Edit) -> String {
    let staying = edit
        .lines
        .iter()
        .filter(|line| line.action != EditAction::Leave);
    let pause = (!edit.pause.is_zero()).then_some(edit.pause);

    let mut until = number(HEADER, OPEN_UNTIL_FIELD);
    if let Some(shortest) = staying.map(|line| line.terms.ttl).chain(pause).min() {
        until = format!("LEAST({until}, {ELAPSED} + {})", shortest.as_micros());
    }

    let state = if pause.is_some() { 'p' } else { 'e' };
    format!(
        "CONCAT_WS(' ', '1 {} {state}', {until}, {})",
        edit.capacity,
        free_permits(edit)
    )
}

fn new_hold(line: &LineEdit, token: &str) -> String {
    let LineEdit {
        claim,
        permits,
        terms,
        ..
    } = line;
    let ttl = terms.ttl.as_micros();
    let delay = terms.lock_delay.as_micros();
    format!(
        "CONCAT_WS(' ', 'h {claim} {permits}', {token}, {ELAPSED}, {ELAPSED} + {ttl}, '{delay} l 0')"
    )
}

fn extended_hold(line: &LineEdit, token: &str) -> String {
    let start = start_of(line);
    let old = rest_of_line(&start);

    let since = field(&old, 2);
    let end = format!(
        "GREATEST({}, {ELAPSED} + {})",
        number(&old, 3),
        line.terms.ttl.as_micros()
    );
    let delay = format!(
        "GREATEST({}, {})",
        number(&old, 4),
        line.terms.lock_delay.as_micros()
    );
    let changes = number(&old, 6);
    format!("CONCAT({start}, CONCAT_WS(' ', {token}, {since}, {end}, {delay}, 'l', {changes} + 1))")
}

/// Yields the client's line if it holds afterwards.
fn client_line(edit: &Edit) -> String {
    let line = literal(&edit.client_line);
    let own_lines = || {
        edit.lines
            .iter()
            .filter(|line| line.claim.to_string().starts_with(edit.client()))
    };
    if own_lines().any(|line| line.action != EditAction::Leave) {
        return line;
    }

    // This is the whole text unless more holds start like that than leave.
    let start = literal(&format!("\nh {}", edit.client()));
    let before_remaining_hold = format!(
        "SUBSTRING_INDEX(body, {start}, {})",
        own_lines().count() + 1
    );
    format!("IF({before_remaining_hold} = body, '', {line})")
}

/// The start of a holder's line, from the newline before it up to its token.
fn start_of(line: &LineEdit) -> String {
    literal(&format!("\nh {} {} ", line.claim, line.permits))
}

fn rest_of_line(start: &str) -> String {
    format!("SUBSTRING_INDEX(SUBSTRING_INDEX(body, {start}, -1), {NEWLINE}, 1)")
}

fn replace_line(text: &str, start: &str, replacement: &str) -> String {
    format!(
        "REPLACE({text}, CONCAT({start}, {}), {replacement})",
        rest_of_line(start)
    )
}

/// Fields count from 1.
fn field(text: &str, position: u32) -> String {
    format!("SUBSTRING_INDEX(SUBSTRING_INDEX({text}, ' ', {position}), ' ', -1)")
}

fn number(text: &str, position: u32) -> String {
    format!("CAST({} AS SIGNED)", field(text, position))
}

#[cfg(test)]
#[cfg(all(unix, feature = "_servers"))]
mod tests {
    use super::super::open_store;
    use crate::engines::record::store::tests::assert_edits_as_the_core_does;
    use leasehold_testkit::mysql::MysqlServer;

    #[tokio::test]
    async fn statement_edits_as_the_core_does() {
        let server = MysqlServer::start();
        server.query("CREATE DATABASE IF NOT EXISTS edits");
        let url = server.url("edits");

        assert_edits_as_the_core_does(async |context| {
            open_store(&url, Default::default(), context)
                .await
                .unwrap()
                .0
        })
        .await;
    }
}
