//! Makes a client act as version 0.6.0, which edits no record and never shortens a queue entry.
//!
//! The simulator runs only the current library. So Redis runs such a client's scripts with the old
//! rule, and a database shows it each record as the old rule would read it. A hook turns edits off.

use leasehold::simulation::{NetworkResponse, Row};
use leasehold_core::Instant;
use leasehold_core::table::Record;

/// Returns the old version of a Lua script.
pub(crate) fn script(source: &str) -> String {
    const NEW_RULE: &str = "if tonumber(last_request) >= tonumber(request) then";
    const OLD_RULE: &str = "until_us = math.max(until_us, tonumber(last_until_us))";

    assert_eq!(source.contains("-- claim.lua:"), source.contains(NEW_RULE));
    source.replace(NEW_RULE, &format!("{OLD_RULE}\n{NEW_RULE}"))
}

/// Rewrites the records in a database's response. Leaves the responses of other stores alone.
pub(crate) fn adapt_response(response: &mut NetworkResponse) {
    let Ok(mut rows) = serde_json::from_slice::<Vec<Row>>(&response.body) else {
        return;
    };

    for row in &mut rows {
        row.text = keep_longest_entries(&row.text);
    }
    response.body = serde_json::to_vec(&rows).expect("rows serialize to JSON");
}

/// Lengthens each appended request to what was left of its claim's entry.
fn keep_longest_entries(text: &str) -> String {
    let mut adapted = String::new();
    for line in text.split_inclusive('\n') {
        let lengthened = lengthen(&adapted, line);
        adapted += lengthened.as_deref().unwrap_or(line);
    }
    adapted
}

fn lengthen(earlier_lines: &str, line: &str) -> Option<String> {
    const CLAIM: usize = 2;
    const LIFE: usize = 5;

    let mut fields: Vec<&str> = line.strip_prefix('+')?.split(' ').collect();
    let appended_at = Instant::from_nanos(fields[0].parse::<u64>().ok()? * 1000);
    let record = Record::read(earlier_lines, Instant::from_nanos(0), 1).ok()?;
    let claim = fields[CLAIM].parse().ok()?;
    let entry = record.queue.iter().find(|entry| entry.claim == claim)?;

    let left = entry.end.since(appended_at).as_micros();
    let life = left.max(fields[LIFE].parse().ok()?).to_string();
    fields[LIFE] = &life;
    Some(format!("+{}", fields.join(" ")))
}
