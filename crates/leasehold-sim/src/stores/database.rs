//! Databases that execute the statements of the PostgreSQL store.
//!
//! No SQL is involved: the library's simulated client sends each `Statement` as JSON. A lock is one
//! row with a text record, which `Create` inserts or appends a waiter to, and `Swap` replaces by
//! compare-and-swap. There is one database per URL, since a fallback has two.
//!
//! The times in a record are relative to the row's `time_base`, in Unix microseconds, and its
//! tokens to `token_base`. One counter, `version`, numbers the writes of a whole database.

use super::commits::PendingCommits;
use super::failover::{self, Primaries, Step};
use super::{DATABASE_URL, Store, Subscriber, Writes, lease_in_record, ok, subscription};
use crate::executor::{self, START_TIME, now, sleep_until};
use crate::fault::FaultKind;
use crate::history;
use crate::scenario::Scenario;
use leasehold::simulation::{NetworkRequest, NetworkResponse, Row, RowOutcome, Statement};
use leasehold::{ClaimId, Instant, ResourceName};
use leasehold_core::LeaseSpan;
use leasehold_core::access::AccessRecord;
use leasehold_core::hand_off::HandOff;
use leasehold_core::table::{Edit, Record, Tokens};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

/// Each write advances the version by this much, which reserves that many fencing tokens.
const TOKENS_PER_WRITE: u64 = 16;

const PAGE_SIZE: usize = 256;

/// How long a statement waits for its row, as the clients configure their connections.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Databases {
    by_url: BTreeMap<String, Database>,
    commit_latency: Duration,
    is_polled: bool,
    isolates_commits: bool,
    flushes_rejections: bool,
    /// How long the last request waits for row locks and its commit.
    response_delay: Duration,
    primaries: Primaries,
    /// The subscriptions at primaries that have vanished, which neither deliver nor end.
    silent_listeners: Vec<Subscriber>,
}

#[derive(Default)]
struct Database {
    /// True if it acts as MySQL, whose edits grant only to their own claims.
    is_mysql: bool,
    flushes_rejections: bool,
    rows: BTreeMap<String, Row>,
    /// When the last write of each row started. The row is locked until that write commits.
    written_at: BTreeMap<String, Duration>,
    /// How long each of the `pending` commits takes. Zero unless commits are isolated.
    isolated_latency: Duration,
    pending: PendingCommits,
    /// Until when the current request waits for row locks.
    blocked_until: Duration,
    /// True if the current request waits for a commit, even if it draws no version.
    needs_commit: bool,
    version: u64,
    listeners: BTreeMap<u64, Subscriber>,
    writes: Writes,
}

impl Databases {
    pub(super) fn new(scenario: &Scenario) -> Databases {
        Databases {
            by_url: BTreeMap::new(),
            commit_latency: scenario.commit_latency,
            is_polled: scenario.is_polled,
            isolates_commits: scenario.isolates_commits,
            flushes_rejections: scenario.flushes_rejections,
            response_delay: Duration::ZERO,
            primaries: Primaries::default(),
            silent_listeners: Vec::new(),
        }
    }
}

impl Store for Databases {
    fn cost(&self, request: &NetworkRequest) -> u32 {
        match serde_json::from_slice(&request.body) {
            Ok(Statement::Batch(statements)) => statements.len() as u32,
            _ => 1,
        }
    }

    fn execute(&mut self, request: &NetworkRequest) -> NetworkResponse {
        let database = self.by_url.entry(request.target.clone()).or_default();
        database.is_mysql = self.is_polled;
        database.flushes_rejections = self.flushes_rejections;
        database.needs_commit = false;
        let version = database.version;
        if self.isolates_commits {
            database.isolated_latency = self.commit_latency;
        }
        database.blocked_until = now();
        self.response_delay = Duration::ZERO;

        let statement = serde_json::from_slice(&request.body).expect("the client sends statements");
        let mut rows = match statement {
            Statement::Connect => Vec::new(),
            Statement::Listen { .. } if self.is_polled => Vec::new(),
            Statement::Listen { client } => {
                let (listener, response) = subscription();
                database.listeners.insert(client, listener);
                return response;
            }
            Statement::Batch(statements) => {
                let execute =
                    |statement| database.execute_unless_locked(statement, self.commit_latency);
                statements.into_iter().map(execute).collect()
            }
            Statement::List { after } => {
                let rows = database.rows.range((Excluded(after), Unbounded));
                rows.take(PAGE_SIZE).map(|(_, row)| row.clone()).collect()
            }
            Statement::Remove { records } => {
                database.needs_commit = true;
                database
                    .rows
                    .retain(|name, row| !records.contains(&(name.clone(), row.version)));
                Vec::new()
            }
            Statement::ReadServerRow => vec![Row {
                name: self.primaries.identity.to_string(),
                ..database.snapshot(ResourceName::reserved("server").as_str())
            }],
            Statement::RaiseAbove { token } => {
                let raised = (token + 1).next_multiple_of(TOKENS_PER_WRITE);
                database.version = database.version.max(raised);
                Vec::new()
            }
            Statement::Take { name, edit } => vec![database.take(name, edit, self.commit_latency)],
            single => vec![database.execute(single)],
        };
        // Each write advances the version. The response to a write waits for its commit.
        self.response_delay = database.blocked_until - now();
        if database.version != version || database.needs_commit {
            self.response_delay += self.commit_latency;
        }
        rows.iter_mut().for_each(|row| row.now = now_us());
        ok(serde_json::to_vec(&rows).expect("rows serialize to JSON"))
    }

    fn response_delay(&self) -> Duration {
        self.response_delay
    }

    fn delete_record(&mut self, name: &str) {
        self.by_url
            .values_mut()
            .for_each(|database| drop(database.rows.remove(name)));
    }

    fn record_text(&self, name: &str) -> String {
        self.by_url
            .values()
            .filter_map(|database| Some(database.rows.get(name)?.text.as_str()))
            .collect()
    }

    fn access_record(&self) -> Option<AccessRecord> {
        let name = ResourceName::reserved("access");
        let row = self.by_url.get(DATABASE_URL)?.rows.get(name.as_str())?;
        AccessRecord::read(&row.text, Instant::from_nanos(row.time_base? * 1000)).ok()
    }

    fn writes(&self) -> Writes {
        let sum = |field: fn(Writes) -> u64| {
            self.by_url
                .values()
                .map(|database| field(database.writes))
                .sum()
        };
        Writes {
            total: sum(|writes| writes.total),
            conflicts: sum(|writes| writes.conflicts),
        }
    }

    fn keeps_order(&self) -> bool {
        true
    }

    fn change_servers(&mut self, step: Step) -> bool {
        let database = self.by_url.entry(DATABASE_URL.to_owned()).or_default();
        let primaries = &mut self.primaries;
        match step {
            Step::Promote => {
                if let Some((mut rows, version)) = primaries.standby.take() {
                    // The table and its first server row are older than any lag.
                    let name = ResourceName::reserved("server");
                    if let Some(row) = database.rows.remove(name.as_str()) {
                        rows.entry(row.name.clone()).or_insert(row);
                    }
                    (database.rows, database.version) = (rows, version);
                }
                // A new connection raises the counter to the server's clock.
                database.version = database
                    .version
                    .max(now_us() / TOKENS_PER_WRITE * TOKENS_PER_WRITE);
                database.pending = PendingCommits::default();
                primaries.identity += 1;
            }
            _ if primaries.is_down() => return false,
            Step::StartLag => {
                let data = || (database.rows.clone(), database.version);
                primaries.standby.get_or_insert_with(data);
            }
            Step::EndLag => primaries.standby = None,
            Step::Die(fault) => {
                primaries.on_death(fault);
                if primaries.standby.is_some() {
                    history::record_data_loss(fault, fault.from..fault.until);
                }

                let listeners = std::mem::take(&mut database.listeners);
                if fault.kind == FaultKind::PrimaryVanishes {
                    self.silent_listeners.extend(listeners.into_values());
                }
            }
        }
        true
    }

    fn death_of(&mut self, pool: u64) -> Option<FaultKind> {
        self.primaries.death_of(pool)
    }

    fn lease_end(&self, name: &str, claim: ClaimId) -> Option<Duration> {
        let rows = self
            .by_url
            .values()
            .filter_map(|database| database.rows.get(name));
        rows.filter_map(|row| lease_in_record(&row.text, row.time_base?, claim))
            .max()
    }
}

impl Database {
    /// Executes a statement of a batch, which skips a row whose last write is still committing.
    fn execute_unless_locked(&mut self, statement: Statement, commit_latency: Duration) -> Row {
        let (Statement::Create { name, .. } | Statement::Swap { name, .. }) = &statement else {
            return self.execute(statement);
        };

        if !self.is_locked(name, commit_latency) {
            return self.execute(statement);
        }

        // PostgreSQL needs no row lock to see that these fail.
        let snapshot = self.snapshot(name);
        let is_rejected = match &statement {
            Statement::Swap { row, .. } => row.version != snapshot.version,
            Statement::Create { text, place, .. } => {
                place.is_empty() && !text.is_empty() && !snapshot.text.is_empty()
            }
            _ => false,
        };
        if is_rejected && !self.is_mysql {
            return snapshot;
        }
        Row {
            outcome: RowOutcome::Skipped,
            ..Row::default()
        }
    }

    fn is_locked(&self, name: &str, commit_latency: Duration) -> bool {
        let written_at = self.written_at.get(name);
        written_at.is_some_and(|began| now() < *began + commit_latency)
            || now() < self.pending.unlocked_at(name)
    }

    /// Executes the edit if its first claim is due and the row is not locked, and otherwise reads.
    fn take(&mut self, name: String, edit: Edit, commit_latency: Duration) -> Row {
        let row = self.snapshot(&name);
        let record = Record::read(&row.text, Instant::from_nanos(0), 1).unwrap_or_default();
        if !record.is_due(edit.lines[0].claim) || self.is_locked(&name, commit_latency) {
            return row;
        }
        self.execute(Statement::Edit { name, edit })
    }

    /// Returns the row as a statement sees it without waiting.
    fn snapshot(&self, name: &str) -> Row {
        let committed = self.pending.snapshot(name);
        Row {
            outcome: RowOutcome::Unchanged,
            ..committed.unwrap_or_else(|| self.rows.get(name).cloned().unwrap_or_default())
        }
    }

    fn execute(&mut self, statement: Statement) -> Row {
        if self.isolated_latency.is_zero() {
            return self.execute_on_latest_row(statement);
        }

        let (Statement::Create { name, .. }
        | Statement::Swap { name, .. }
        | Statement::Edit { name, .. }
        | Statement::HandOff { name, .. }
        | Statement::Load { name }) = &statement
        else {
            panic!("{statement:?} is not a single-record statement");
        };
        let name = name.clone();
        let old_row = self.rows.get(&name).cloned().unwrap_or_default();
        let snapshot = self.snapshot(&name);

        let locks_row = match &statement {
            Statement::Load { .. } => false,
            Statement::Swap { row, .. } => row.version == snapshot.version,
            _ => true,
        };
        if locks_row {
            let unlocked_at = self.pending.unlocked_at(&name);
            if unlocked_at > now() + LOCK_TIMEOUT {
                self.blocked_until = now() + LOCK_TIMEOUT;
                return Row {
                    outcome: RowOutcome::TimedOut,
                    ..Row::default()
                };
            }
            self.blocked_until = self.blocked_until.max(unlocked_at);
        }

        // An empty create only waits for the row's earlier writes, and the client then reads them.
        let returns_latest_row = match &statement {
            Statement::Create { text, .. } => text.is_empty(),
            Statement::HandOff { .. } => true,
            _ => false,
        };

        let row = self.execute_on_latest_row(statement);
        let is_rejected = row.outcome == RowOutcome::Unchanged;
        if !is_rejected || locks_row && self.flushes_rejections {
            self.needs_commit = true;
            self.pending.push(&name, old_row, self.isolated_latency);
        }

        if is_rejected && !returns_latest_row {
            return snapshot;
        }
        row
    }

    fn execute_on_latest_row(&mut self, statement: Statement) -> Row {
        let (name, outcome) = match statement {
            Statement::Create {
                name,
                text,
                place: entry,
            } => {
                let outcome = self.create(&name, text, &entry);
                (name, outcome)
            }
            Statement::Swap {
                name,
                row,
                valid_for,
                notifications,
            } => {
                let outcome = self.swap(
                    Row {
                        name: name.clone(),
                        ..row
                    },
                    valid_for,
                    notifications,
                );
                (name, outcome)
            }
            Statement::Edit { name, edit } => {
                let outcome = self.edit(&name, edit).unwrap_or_default();
                (name, outcome)
            }
            Statement::HandOff {
                name,
                claim,
                is_hot,
            } => {
                let claim = claim.parse().expect("the client sends a claim");
                let outcome = self.hand_off(&name, HandOff { claim, is_hot });
                (name, outcome.unwrap_or_default())
            }
            Statement::Load { name } => (name, RowOutcome::Unchanged),
            other => panic!("{other:?} is not a single-record statement"),
        };
        let row = self.rows.get(&name).cloned().unwrap_or_default();
        if outcome != RowOutcome::Unchanged {
            self.written_at.insert(name, now());
        }
        Row { outcome, ..row }
    }

    /// Writes `text` if the lock has no record. Otherwise appends the queue `entry`, if there is
    /// one.
    fn create(&mut self, name: &str, text: String, entry: &str) -> RowOutcome {
        let Some(row) = self.rows.get_mut(name).filter(|row| !row.text.is_empty()) else {
            self.writes.count(true);
            self.replace(Row {
                name: name.into(),
                text,
                ..Row::default()
            });
            return RowOutcome::Replaced;
        };
        if entry.is_empty() {
            return RowOutcome::Unchanged;
        }
        self.writes.count(true);
        self.version += TOKENS_PER_WRITE;
        row.version = self.version;
        // The prefix says how long after the row's time base the waiter arrived.
        row.text += &format!("+{} {entry}", age_us(row));
        RowOutcome::Appended
    }

    /// Replaces a row if its version is unchanged and it is younger than `valid_for` microseconds.
    /// Then sends the `messages`: each has a client, a text, and a token relative to the new
    /// version.
    fn swap(&mut self, new: Row, valid_for: u64, messages: Vec<(u64, String, u64)>) -> RowOutcome {
        let Some(old) = self.rows.get(&new.name) else {
            return RowOutcome::Unchanged;
        };
        if !self
            .writes
            .count(old.version == new.version && age_us(old) < valid_for)
        {
            return RowOutcome::Unchanged;
        }
        self.replace(new);
        for (client, message, token) in messages {
            self.notify(client, format!("{message}{}", self.version + token));
        }
        RowOutcome::Replaced
    }

    /// `None` if it rejects the edit.
    fn edit(&mut self, name: &str, edit: Edit) -> Option<RowOutcome> {
        let Some(row) = self.rows.get_mut(name).filter(|row| !row.text.is_empty()) else {
            return (!edit.new_record.is_empty()).then(|| self.create(name, edit.new_record, ""));
        };
        let [base, now] =
            [row.time_base?, now_us()].map(|micros| Instant::from_nanos(micros * 1000));

        let mut tokens = Tokens::after(self.version + TOKENS_PER_WRITE);
        let (text, grants) = if self.is_mysql {
            let text = edit.apply_with_takes(&row.text, base, row.token_base, now, &mut tokens)?;
            (text, Vec::new())
        } else {
            let edited = edit.apply(&row.text, base, row.token_base, now, &mut tokens)?;
            (edited.reply, edited.grants)
        };
        self.writes.count(true);
        self.version = tokens.last().next_multiple_of(TOKENS_PER_WRITE);
        row.version = self.version;
        row.text = text;
        if row.text.is_empty() {
            row.time_base = Some(now_us());
        }

        for grant in grants {
            if let LeaseSpan::FromClaim(number) = grant.bound {
                let message = format!("g {} {} {}", grant.claim, number.0, grant.token);
                self.notify(grant.claim.client(), message);
            }
        }
        Some(RowOutcome::Appended)
    }

    /// `None` if it rejects the hand-off.
    fn hand_off(&mut self, name: &str, hand_off: HandOff) -> Option<RowOutcome> {
        let row = self.rows.get(name)?;
        let [base, now] =
            [row.time_base?, now_us()].map(|micros| Instant::from_nanos(micros * 1000));
        let result = hand_off.apply(&row.text, base, now)?;

        let time_base = if result.text.is_empty() {
            None
        } else {
            row.time_base
        };
        self.writes.count(true);
        self.replace(Row {
            name: name.into(),
            time_base,
            text: result.text,
            ..Row::default()
        });

        if let Some(grant) = result.grant
            && let LeaseSpan::FromClaim(number) = grant.bound
        {
            let message = format!("g {} {} {}", grant.claim, number.0, self.version);
            self.notify(grant.claim.client(), message);
        }
        match result.next_in_line {
            Some(next) if next == hand_off.claim => return Some(RowOutcome::NextInLine),
            Some(next) => self.notify(next.client(), format!("n {next} 0")),
            None => {}
        }
        Some(RowOutcome::Replaced)
    }

    fn notify(&self, client: u64, message: String) {
        let Some(listener) = self.listeners.get(&client).cloned() else {
            return;
        };
        if self.isolated_latency.is_zero() {
            return drop(listener.send(message.into()));
        }

        let committed_at = self.blocked_until + self.isolated_latency;
        executor::spawn(None, async move {
            sleep_until(committed_at).await;
            drop(listener.send(message.into()));
        });
    }

    fn replace(&mut self, row: Row) {
        self.version += TOKENS_PER_WRITE;
        let time_base = row.time_base.or(Some(now_us()));
        let row = Row {
            version: self.version,
            token_base: self.version,
            time_base,
            ..row
        };
        if row.name == ResourceName::reserved("server").as_str() {
            failover::record_pause(&row.text, Duration::from_micros(age_us(&row)));
        }
        self.rows.insert(row.name.clone(), row);
    }
}

fn age_us(row: &Row) -> u64 {
    now_us() - row.time_base.expect("a stored row has a time base")
}

fn now_us() -> u64 {
    (START_TIME + now()).as_micros() as u64
}
