//! Formats holders and waiters as text and JSON.

use crate::output::stderr::printable;
use leasehold::engine::{ClaimInfo, ClaimState, ClientInfo, Inspection};
use leasehold::internal::text::format_duration;
use serde::Serialize;
use std::fmt::Write;
use std::num::NonZero;
use std::slice::from_ref;
use std::time::{Duration, SystemTime};
use unicode_width::UnicodeWidthStr;

/// The permits of a read-write lock. Its writer has all of them.
pub const RW_LOCK_PERMITS: u64 = 1 << 16;

/// A lock in the stable format of `--json`.
#[derive(Debug, Serialize)]
pub struct LockView {
    name: String,
    holders: Vec<ClaimView>,
    waiters: Vec<ClaimView>,
    /// The total number of permits.
    permits: Option<u32>,
    /// Present only if `waiters` wait for a pool: its number of members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pool_size: Option<u32>,
    /// Present only if `waiters` is not the whole queue.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more_waiters: bool,
    /// Present only if a client has recently reported an overload.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    overloaded: bool,
}

/// A holder or waiter in the stable format of `--json`.
#[derive(Debug, Serialize)]
pub struct ClaimView {
    claim: Option<String>,
    foreign: Option<String>,
    token: Option<u64>,
    since_ms: Option<u64>,
    lease_left_ms: Option<u64>,
    state: ClaimState,
    host: Option<String>,
    pid: Option<u32>,
    program: Option<String>,
    label: Option<String>,
    permits: Option<u32>,
    /// Present only if more tasks of its client wait behind it.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting_tasks: Option<NonZero<usize>>,
}

impl From<&Inspection> for LockView {
    fn from(lock: &Inspection) -> LockView {
        LockView {
            name: lock.resource.to_string(),
            holders: lock.holders.iter().map(ClaimView::from).collect(),
            waiters: lock.waiters.iter().map(ClaimView::from).collect(),
            permits: lock.permits,
            pool_size: lock.pool_size,
            more_waiters: lock.has_more_waiters,
            overloaded: lock.is_overloaded,
        }
    }
}

impl From<&ClaimInfo> for ClaimView {
    fn from(info: &ClaimInfo) -> ClaimView {
        let client = info.client_info();
        ClaimView {
            claim: info.claim.map(|claim| claim.to_string()),
            foreign: info.foreign.clone(),
            token: info.token.map(|token| token.as_u64()),
            since_ms: info.since.map(millis),
            lease_left_ms: info.lease_left.map(millis),
            state: info.state,
            host: client.map(|client| client.host.clone()),
            pid: client.map(|client| client.pid),
            program: client.map(|client| client.program.clone()),
            label: client.and_then(|client| client.label.clone()),
            permits: info.permits,
            waiting_tasks: NonZero::new(info.waiting_tasks()),
        }
    }
}

/// Returns a duration in whole milliseconds.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns one line about the holder, for a command that waits.
pub fn holder_text(lock: &Inspection) -> String {
    let waiters = match lock.waiter_count() {
        // A single waiter is usually the command itself.
        0 | 1 => String::new(),
        _ => format!(", {} waiting", waiter_count(lock)),
    };

    let Some(holder) = lock.holders.first() else {
        return format!("just released{waiters}");
    };
    if holder.state == ClaimState::Cooldown {
        let left = holder
            .lease_left
            .map_or("some time".into(), format_duration);
        return format!("in cooldown for another {left} (--min-hold or --lock-delay){waiters}");
    }

    let since = holder.since.map_or(String::new(), |since| {
        format!(" for {}", format_duration(since))
    });
    let more = match lock.holders.len() {
        1 => String::new(),
        count => format!(" and {} more", count - 1),
    };
    format!(
        "held by {}{more}{since}, {}{waiters}",
        client_text(holder),
        lease_text(holder)
    )
}

/// Formats the number of waiters, as a lower bound if the store has not listed them all.
pub fn waiter_count(lock: &Inspection) -> String {
    let sign = if lock.has_more_waiters { "≥" } else { "" };
    format!("{sign}{}", lock.waiter_count())
}

/// Returns the note for an overloaded lock. It belongs on stderr, since scripts parse the tables.
pub fn overload_note(lock: &Inspection) -> String {
    let name = printable(lock.resource.as_str());
    format!("{name} is overloaded: more requests wait for it than are shown, and may time out")
}

/// Formats a number of holds, followed by that of the cooldowns if there are any.
pub fn held_text(held: usize, in_cooldown: usize, separator: &str) -> String {
    match in_cooldown {
        0 => format!("{held} held"),
        _ => format!("{held} held{separator}{in_cooldown} in cooldown"),
    }
}

/// Returns true if the lock can have several holders, so that its permits are worth showing.
pub fn has_permits(lock: &Inspection) -> bool {
    let is_several = |permits: Option<u32>| permits.is_some_and(|permits| permits > 1);
    let mut claims = lock.holders.iter().chain(&lock.waiters);
    is_several(lock.permits)
        || lock.holders.len() > 1
        || claims.any(|claim| is_several(claim.permits))
}

/// Formats the sum of these claims' permits and the lock's capacity, as `--permits` takes them.
pub fn permits_text(lock: &Inspection, infos: &[ClaimInfo]) -> String {
    let capacity = lock
        .permits
        .map(u64::from)
        .filter(|capacity| *capacity != RW_LOCK_PERMITS);

    let total = infos
        .iter()
        .filter_map(|info| info.permits.map(u64::from))
        .sum::<u64>();
    match (total, capacity) {
        (0, _) => "-".into(),
        (RW_LOCK_PERMITS, _) => "all".into(),
        (permits, Some(capacity)) => format!("{permits}/{capacity}"),
        (permits, None) => permits.to_string(),
    }
}

/// Returns the table of `list`. The last column is empty unless a lock can have several holders.
pub fn list_table(locks: &[Inspection]) -> String {
    let with_permits = locks.iter().any(has_permits);
    let permits = if with_permits { "PERMITS" } else { "" };
    let mut rows = vec![["NAME", "HELD BY", "SINCE", "LEFT", "WAITING", permits].map(String::from)];

    for lock in locks {
        let [name, holder, since, left] = summary_columns(lock, lock.holders.iter());
        let permits = if with_permits {
            permits_text(lock, &lock.holders)
        } else {
            String::new()
        };
        rows.push([name, holder, since, left, waiter_count(lock), permits]);
    }

    table(&rows)
}

/// Returns the first columns of `list` and `top`: the name, the holder, its time and its lease.
pub fn summary_columns<'a>(
    lock: &Inspection,
    mut holders: impl ExactSizeIterator<Item = &'a ClaimInfo>,
) -> [String; 4] {
    let count = holders.len();
    let holder = holders.next();
    let more = if count > 1 {
        format!(" +{}", count - 1)
    } else {
        String::new()
    };

    let no_holder = match lock.pool_size {
        Some(size) => format!("(a pool of {size})"),
        None => "-".into(),
    };

    [
        printable(lock.resource.as_str()),
        holder.map_or(no_holder, |holder| client_text(holder) + &more),
        holder
            .and_then(|holder| holder.since)
            .map_or("-".into(), format_duration),
        holder.map_or("-".into(), lease_left_text),
    ]
}

/// Returns the table of `inspect`, with a row for each holder and waiter.
pub fn inspect_table(lock: &Inspection) -> String {
    if lock.holders.is_empty() && lock.waiters.is_empty() {
        return format!("{}: free\n", printable(lock.resource.as_str()));
    }

    let with_permits = has_permits(lock);
    let permits = if with_permits { "PERMITS" } else { "" };
    let mut rows = vec![["", "WHO", "SINCE", "LEFT", "TOKEN", "CLAIM", permits].map(String::from)];

    let holders = lock.holders.iter().map(|info| match info.state {
        ClaimState::Cooldown => ("cooldown", info),
        _ => ("holds", info),
    });
    for (role, info) in holders.chain(lock.waiters.iter().map(|info| ("waits", info))) {
        rows.push([
            role.into(),
            client_text(info) + &tasks_text(info),
            info.since.map_or("-".into(), format_duration),
            lease_left_text(info),
            info.token.map_or("-".into(), |token| token.to_string()),
            info.claim.map_or("-".into(), |claim| claim.to_string()),
            if with_permits {
                permits_text(lock, from_ref(info))
            } else {
                String::new()
            },
        ]);
    }

    let mut text = table(&rows);
    if lock.has_more_waiters {
        text += "More waiters follow: only the front of the queue is shown.\n";
    }
    text
}

/// Describes the tasks behind a claim, as a suffix for its client.
fn tasks_text(info: &ClaimInfo) -> String {
    match info.waiting_tasks() {
        0 => String::new(),
        1 => " [+1 waiting task]".into(),
        count => format!(" [+{count} waiting tasks]"),
    }
}

/// Returns the output of `inspect` for a pool with waiters: its taken members, and then its queue.
pub fn pool_tables(pool: &Inspection, members: &[Inspection]) -> String {
    format!(
        "{}: a pool of {}, {} taken, {} waiting\n\n{}\n{}",
        printable(pool.resource.as_str()),
        pool.pool_size.unwrap_or_default(),
        members.len(),
        waiter_count(pool),
        list_table(members),
        inspect_table(pool)
    )
}

/// Names the first held locks that would be the members of a pool with the name of `lock`.
pub fn members_note(lock: &Inspection, members: &[Inspection]) -> String {
    const MAX_SHOWN: usize = 8;

    let describe = |member: &Inspection| {
        let [name, holder, ..] = summary_columns(member, member.holders.iter());
        format!("{name} by {holder}")
    };
    let shown: Vec<String> = members.iter().take(MAX_SHOWN).map(describe).collect();
    let more = if members.len() > MAX_SHOWN {
        "; …"
    } else {
        ""
    };

    format!(
        "if {} is a pool, these members are taken ({}): {}{more}",
        printable(lock.resource.as_str()),
        members.len(),
        shown.join("; ")
    )
}

/// Describes the client of a holder or waiter.
pub fn client_text(info: &ClaimInfo) -> String {
    let mut text = match (&info.client_info, &info.foreign) {
        (Some(client), _) => process_text(client, info.state),
        // This is the raw value of a lock that no Leasehold client wrote.
        (None, Some(foreign)) => format!("a foreign client ({})", foreign.escape_debug()),
        (None, None) => "an unknown client".into(),
    };

    match info.state {
        ClaimState::Detached => text += " [detached]",
        ClaimState::Cooldown => text += " [in cooldown]",
        ClaimState::Revoked => text += " [revoked]",
        ClaimState::Unreachable => text += " [server does not answer]",
        _ => {}
    }
    text
}

fn process_text(client: &ClientInfo, state: ClaimState) -> String {
    let label = client
        .label
        .as_ref()
        .map_or(String::new(), |label| format!(" {label:?}"));
    // The process that acquired a detached hold has exited.
    let pid = if state == ClaimState::Detached {
        String::new()
    } else {
        format!(" pid {}", client.pid)
    };

    format!(
        "{}{pid} on {}{label}",
        printable(&client.program),
        printable(&client.host)
    )
}

/// Describes when a hold expires, if that is known.
fn lease_text(holder: &ClaimInfo) -> String {
    // If the lock's server is unreachable, only the client's last registration is known.
    if holder.state == ClaimState::Unreachable {
        return "according to its client".into();
    }
    let Some(left) = holder.lease_left.map(format_duration) else {
        return "without an expiry".into();
    };

    match holder.state {
        _ if holder.foreign.is_some() => format!("{left} left"),
        ClaimState::Live => "renewed until it is released".into(),
        ClaimState::Detached => format!(
            "expires in {left} if it is not renewed; if you took it, use `leasehold run --claim`"
        ),
        _ => format!("expires in {left} at the latest"),
    }
}

/// Formats the remaining time of a lease or of a queue entry, for a column.
fn lease_left_text(info: &ClaimInfo) -> String {
    if info.state == ClaimState::Unreachable {
        return "unknown".into();
    }
    info.lease_left.map_or("no expiry".into(), format_duration)
}

/// Returns aligned columns, two spaces apart, without trailing spaces.
pub fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| {
        rows.iter()
            .map(|row| row[column].width())
            .max()
            .unwrap_or(0)
    };
    let widths: Vec<usize> = (0..N).map(width).collect();

    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (cell, &width) in row.iter().zip(&widths) {
            // The padding of `format!` counts characters, but a Chinese one fills two columns.
            let padding = " ".repeat(width - cell.width());
            let _ = write!(line, "{cell}{padding}  ");
        }
        text += line.trim_end();
        text.push('\n');
    }

    text
}

/// Returns the current time by the wall clock.
pub fn timestamp() -> String {
    humantime::format_rfc3339_millis(SystemTime::now()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::{ClaimId, ResourceName, Token};

    fn lock() -> Inspection {
        let mut lock = Inspection::free(ResourceName::new("order:1").unwrap());
        let mut holder = ClaimInfo::default();
        holder.claim = Some(ClaimId::new(1, 2));
        holder.token = Token::new(0, 42);
        holder.since = Some(Duration::from_secs(75));
        holder.lease_left = Some(Duration::from_millis(800));
        holder.client_info = Some(ClientInfo {
            host: "h".into(),
            pid: 7,
            program: "p".into(),
            label: Some("l".into()),
        });
        holder.state = ClaimState::Detached;
        let mut waiter = ClaimInfo::default();
        waiter.foreign = Some("x".into());
        lock.holders.push(holder);
        lock.waiters.push(waiter);
        lock
    }

    #[test]
    fn json_format_is_stable() {
        let expected = "{\"name\":\"order:1\",\"holders\":[{\"claim\":\"00000000000000010000000000000002\",\"foreign\":null,\
            \"token\":42,\"since_ms\":75000,\"lease_left_ms\":800,\"state\":\"detached\",\"host\":\"h\",\"pid\":7,\
            \"program\":\"p\",\"label\":\"l\",\"permits\":null}],\"waiters\":[{\"claim\":null,\"foreign\":\"x\",\"token\":null,\
            \"since_ms\":null,\"lease_left_ms\":null,\"state\":\"live\",\"host\":null,\"pid\":null,\"program\":null,\
            \"label\":null,\"permits\":null}],\"permits\":null}";
        assert_eq!(
            serde_json::to_string(&LockView::from(&lock())).unwrap(),
            expected
        );
    }

    #[test]
    fn tables_align_and_show_foreign_and_no_expiry() {
        assert_eq!(
            inspect_table(&lock()),
            "       WHO                    SINCE   LEFT       TOKEN  CLAIM\n\
             holds  p on h \"l\" [detached]  1m 15s  800ms      42     00000000000000010000000000000002\n\
             waits  a foreign client (x)   -       no expiry  -      -\n"
        );
        assert_eq!(
            list_table(&[lock()]),
            "NAME     HELD BY                SINCE   LEFT   WAITING\n\
             order:1  p on h \"l\" [detached]  1m 15s  800ms  1\n"
        );
        assert_eq!(
            holder_text(&lock()),
            "held by p on h \"l\" [detached] for 1m 15s, expires in 800ms if it is not renewed; if you took it, use `leasehold run --claim`"
        );
    }

    #[test]
    fn holder_text_shows_renewal_or_cooldown() {
        let mut lock = lock();
        lock.holders[0].state = ClaimState::Live;
        assert_eq!(
            holder_text(&lock),
            "held by p pid 7 on h \"l\" for 1m 15s, renewed until it is released"
        );
        lock.holders[0].state = ClaimState::Cooldown;
        assert_eq!(
            holder_text(&lock),
            "in cooldown for another 800ms (--min-hold or --lock-delay)"
        );
    }

    #[test]
    fn inspect_does_not_say_that_a_cooldown_holds() {
        let mut lock = lock();
        lock.holders[0].state = ClaimState::Cooldown;

        let table = inspect_table(&lock);

        assert!(table.contains("\ncooldown  p pid 7"), "{table}");
        assert!(!table.contains("holds"), "{table}");
    }

    #[test]
    fn client_info_is_escaped_for_terminal() {
        let mut lock = lock();
        lock.holders[0].state = ClaimState::Live;
        let client = ClientInfo {
            host: "h\u{1b}[2J".into(),
            pid: 7,
            program: "p\n\u{202e}".into(),
            label: Some("\u{9b}1m".into()),
        };
        lock.holders[0].client_info = Some(client);

        for text in [
            list_table(&[lock.clone()]),
            inspect_table(&lock),
            holder_text(&lock),
        ] {
            assert!(
                text.contains(r#"p\n\u{202e} pid 7 on h\u{1b}[2J "\u{9b}1m""#),
                "{text}"
            );
        }
    }

    #[test]
    fn permits_are_shown_only_for_shared_locks() {
        let mut lock = lock();
        lock.holders[0].permits = Some(2);
        lock.waiters[0].permits = Some(65_536);
        let mut mutex = Inspection::free(ResourceName::new("a").unwrap());
        mutex.holders.push(ClaimInfo::default());
        mutex.holders[0].permits = Some(1);

        let last_words = |text: &str| {
            let words = text
                .lines()
                .map(|line| line.split(' ').next_back().unwrap().to_owned());
            words.collect::<Vec<_>>()
        };
        assert_eq!(last_words(&inspect_table(&lock)), ["PERMITS", "2", "all"]);
        assert_eq!(
            last_words(&list_table(&[lock.clone(), mutex.clone()])),
            ["PERMITS", "2", "1"]
        );

        lock.permits = Some(5);
        assert_eq!(last_words(&list_table(&[lock.clone()])), ["PERMITS", "2/5"]);

        lock.waiters.clear();
        lock.holders[0].permits = Some(1);
        assert_eq!(last_words(&list_table(&[lock])), ["PERMITS", "1/5"]);
        assert_eq!(last_words(&list_table(&[mutex])), ["WAITING", "0"]);
    }

    #[test]
    fn truncated_queue_is_marked_in_every_format() {
        let mut lock = lock();
        lock.has_more_waiters = true;

        let json = serde_json::to_string(&LockView::from(&lock)).unwrap();

        assert!(json.ends_with(",\"more_waiters\":true}"), "{json}");
        assert!(list_table(from_ref(&lock)).ends_with("  ≥1\n"));
        assert!(inspect_table(&lock).contains("\nMore waiters follow"));
    }

    #[test]
    fn tasks_count_only_behind_a_live_claim() {
        let mut lock = lock();
        lock.holders[0].stored_task_count = 30;

        let counts = [ClaimState::Live, ClaimState::Cooldown, ClaimState::Detached].map(|state| {
            lock.holders[0].state = state;
            waiter_count(&lock)
        });

        assert_eq!(counts, ["31", "1", "1"]);
    }

    #[test]
    fn free_lock_is_shown_as_free() {
        assert_eq!(
            inspect_table(&Inspection::free(ResourceName::new("a").unwrap())),
            "a: free\n"
        );
    }

    #[test]
    fn table_aligns_wide_and_combining_characters() {
        let rows = [["NAME", "N"], ["订单库存", "1"], ["cafe\u{301}", "2"]];

        let text = table(&rows.map(|row| row.map(String::from)));

        assert_eq!(text, "NAME      N\n订单库存  1\ncafe\u{301}      2\n");
    }
}
