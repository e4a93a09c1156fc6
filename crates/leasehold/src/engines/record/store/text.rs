//! The text of a record: the core's lines, and a line `i CLIENT JSON` for each client.
//!
//! The core formats and parses the holders and waiters. The client lines add who they are, for
//! `inspect` and `list`; each write copies those of the other clients unchanged.

use super::stored::Stored;
use crate::engine::labels::StoredClient;
use crate::engine::{ClaimInfo, ClientInfo, Inspection};
use crate::error::Error;
use leasehold_core::table::{ClaimView, Record, TextError};
use leasehold_core::{Blocker, Instant, ResourceName};
use std::collections::BTreeMap;

/// The line of each client, by client id.
pub(crate) struct ClientLines<'a>(BTreeMap<u64, &'a str>);

/// Starts the JSON of a client that edits records, and pauses edits for its swaps.
pub(super) const EDITS_MARK: &str = r#"{"edits":1,"#;

pub(crate) fn client_line(client: u64, info: &ClientInfo, mark: &str) -> String {
    let json = serde_json::to_string(info).expect("strings and a number serialize to JSON");
    format!("i {client:016x} {json}\n").replacen('{', mark, 1)
}

/// Parses a stored record.
///
/// # Errors
/// `Unsupported` if a newer version wrote it, `Config` if it is corrupt.
pub(crate) fn read(stored: &Stored) -> Result<Record, Error> {
    if stored.blocker.is_some() {
        return Ok(Record::default());
    }
    Record::read(&stored.text, stored.time_base, stored.token_base).map_err(parse_error)
}

pub(crate) fn parse_error(error: TextError) -> Error {
    match error {
        TextError::Newer { .. } => {
            Error::unsupported("a newer version of Leasehold uses this lock: upgrade this client")
                .caused_by(error)
        }
        _ => Error::config(
            "the record of this lock is damaged: delete it once no process uses the lock",
        )
        .caused_by(error),
    }
}

/// Formats a record, with the lines of the clients that still hold or wait in it.
pub(crate) fn write(record: &Record, base: Instant, clients: &ClientLines<'_>) -> String {
    let mut text = String::with_capacity(256);
    record.write(base, &mut text);

    let in_record = record.clients();
    clients
        .0
        .iter()
        .filter(|(client, _)| in_record.contains(client))
        .for_each(|(_, line)| text.push_str(line));

    text
}

impl<'a> ClientLines<'a> {
    /// Collects the client lines in `text`, and adds `own_line`.
    pub(crate) fn new(text: &'a str, own_line: &'a str) -> ClientLines<'a> {
        ClientLines(
            text.split_inclusive('\n')
                .chain([own_line])
                .filter_map(|line| Some((read_line(line)?.0, line)))
                .collect(),
        )
    }

    /// The number of clients that have a line.
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// False if the record names a client that cannot take part in the edits that `mark` stands for.
    pub(crate) fn all_have_mark(&self, record: &Record, mark: &str) -> bool {
        record.clients().iter().all(|client| {
            let line = self.0.get(client).and_then(|line| read_line(line));
            line.is_some_and(|(_, json)| json.starts_with(mark))
        })
    }
}

/// Counts the lines that start with `kind`.
pub(crate) fn count_lines(text: &str, kind: char) -> usize {
    text.lines().filter(|line| line.starts_with(kind)).count()
}

fn read_line(line: &str) -> Option<(u64, &str)> {
    let (client, json) = line.strip_prefix("i ")?.split_once(' ')?;
    Some((u64::from_str_radix(client, 16).ok()?, json))
}

/// The holders and waiters of a stored record, with their clients. A `blocker` is a holder that
/// keeps no record, such as another library's lock; the text is then the store's name for it.
pub(crate) fn inspect(resource: ResourceName, stored: &Stored) -> Result<Inspection, Error> {
    if let Some(Blocker { lease_left, .. }) = stored.blocker {
        let foreign = Some(stored.text.clone());
        let holders = vec![ClaimInfo {
            foreign,
            lease_left,
            ..ClaimInfo::default()
        }];
        return Ok(Inspection {
            holders,
            ..Inspection::free(resource)
        });
    }

    let record = read(stored)?;
    let clients = ClientLines::new(&stored.text, "");
    let view = record.view(stored.now);

    let stored_client = |line: &str| StoredClient::from_json(read_line(line)?.1.as_bytes());
    let clients: BTreeMap<u64, StoredClient> = clients
        .0
        .iter()
        .filter_map(|(id, line)| Some((*id, stored_client(line)?)))
        .collect();
    let describe = |entry: &ClaimView| {
        ClaimInfo::new(entry, None).with_client(clients.get(&entry.claim.client()))
    };

    let mut inspection = Inspection {
        permits: record.permits(),
        ..Inspection::free(resource)
    };
    inspection.holders = view.holders.iter().map(describe).collect();
    inspection.waiters = view.waiters.iter().map(describe).collect();

    let is_overloaded = inspection
        .live_clients()
        .filter_map(|id| clients.get(&id))
        .any(|client| client.reports_overload(&inspection.resource));
    Ok(Inspection {
        is_overloaded,
        ..inspection
    })
}
