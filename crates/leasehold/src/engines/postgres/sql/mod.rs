//! The statements of the PostgreSQL store.
//!
//! `version` increases with each write. `token_base` is the version that the tokens in `body` count
//! from; NULL means `version`. `time_base` is in microseconds since 1970. `body` is the record, and
//! is empty if the lock is free. A release leaves an empty row, so that the next claim draws its
//! version while it holds the row lock.

use crate::engines::record::support::statements::one_line;
use tokio_postgres::types::Type;

/// The server's time. The statement's start time would be wrong: it may have waited for the row.
const NOW: &str = "(extract(epoch from clock_timestamp()) * 1000000)::int8";

/// The columns that [`Stored`](super::Stored) is read from.
const ROW: &str = "version, time_base, {now}, body, coalesce(token_base, version)";

/// Replaces `{first}`, a write's first parameter, behind a pooler. It yields `$1`, and as a side
/// effect restores three session settings that the pooler drops. Without a lock timeout, each retry
/// for a blocked row would leave another backend waiting. Without warnings, a commit that the
/// standby lacks could pass for a success. Without a synchronous commit, a crash could lose a grant;
/// only `remote_apply` is stricter than `on`.
const FIRST_WITH_SETTINGS: &str = "(SELECT $1 FROM set_config('lock_timeout', '1s', true) AS timeout, \
    set_config('client_min_messages', 'warning', true) AS messages, \
    set_config('synchronous_commit', CASE current_setting('synchronous_commit') \
    WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true) AS flush)";

/// Names the error of a write that a pooler has sent to a new server.
pub(super) const OTHER_SERVER: &str = "leasehold has found a new primary";

/// A condition that is always true, and takes an exclusive advisory lock. An application's
/// transaction can check that it holds a lock (`holds.sql`), and takes the same advisory lock in
/// shared mode. Advisory locks queue fairly, so overlapping checks cannot starve a renewal. An
/// exclusive row lock in the check would hang a program with two open transactions. A check waits
/// at most 500 ms for its turn, half of a write's lock timeout.
const AWAIT_TURN: &str =
    "pg_advisory_xact_lock(hashtextextended('{schema} ' || {first}, 0)) IS NOT NULL";

/// A condition that is always true, and lets the transaction commit without waiting for the disk or
/// a standby. A statement may evaluate it only once it is certain to change no record.
///
/// A rejected write has still locked its row, so the server would flush its commit. Until then it
/// would keep its turn, and a crowd of rejected writes would starve the holder's renewal. In return,
/// a rejection proves nothing about what a standby has: each grant and renewal is a write.
const SKIP_FLUSH: &str = "(set_config('synchronous_commit', 'off', true) IS NOT NULL)";

/// With a synchronous standby, no waiter is told to extend its entry. A commit whose wait for the
/// standby is cancelled still notifies, so the waiter must confirm its grant with a renewal.
const MAY_EXTEND: &str = "current_setting('synchronous_standby_names') = ''";

/// False for a message `n.message` that would make a waiter extend its entry although it may not.
const MAY_NOTIFY: &str = "(n.message NOT LIKE 'n %' OR {may_extend})";

// The indexes into `Sql::statements` and `Sql::unprepared`.
pub(super) const CREATE: usize = 0;
pub(super) const SWAP: usize = 1;
pub(super) const LOAD: usize = 2;
pub(super) const LIST: usize = 3;
pub(super) const REMOVE: usize = 4;
pub(super) const CREATE_WITH_TIMELINE: usize = 5;
pub(super) const BATCH: usize = 6;
pub(super) const LOAD_MANY: usize = 7;
pub(super) const EDIT: usize = 8;
pub(super) const HAND_OFF: usize = 9;

/// [`CREATE_WITH_TIMELINE`] replaces this with the timeline. No record contains it otherwise.
pub(super) const TIMELINE_MARKER: &str = "\u{1}";

/// Returns `standby` on a standby, `on` if transactions are read-only, and otherwise `off`. Also
/// returns the user whose privileges apply, which a pooler or `SET role` may have chosen.
pub(super) const READ_ONLY: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN 'standby' ELSE current_setting('transaction_read_only') END, current_user::text";

/// Returns the server's timeline. Each promotion of a standby starts a new one.
pub(super) const READ_TIMELINE: &str = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)";

pub(super) const IDENTITY: &str = include_str!("identity.sql");

pub(super) const IS_DIRECT: &str = include_str!("is_direct.sql");

const SWAP_TYPES: [Type; 8] = [
    Type::TEXT,
    Type::INT8,
    Type::INT8,
    Type::TEXT,
    Type::INT8,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::INT8_ARRAY,
];

const BATCH_TYPES: [Type; 10] = [
    Type::TEXT_ARRAY,
    Type::INT8_ARRAY,
    Type::INT8_ARRAY,
    Type::TEXT_ARRAY,
    Type::INT8_ARRAY,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::INT8_ARRAY,
];

const EDIT_TYPES: [Type; 16] = [
    Type::TEXT,
    Type::TEXT,
    Type::INT8,
    Type::INT8,
    Type::TEXT,
    Type::TEXT,
    Type::INT8,
    Type::TEXT,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::TEXT_ARRAY,
    Type::INT8_ARRAY,
    Type::INT8_ARRAY,
    Type::INT8_ARRAY,
    Type::INT8_ARRAY,
    Type::INT8_ARRAY,
];

#[cfg(feature = "diagnose")]
pub(super) const SETTINGS: &str = include_str!("settings.sql");

#[cfg(feature = "diagnose")]
pub(super) const STANDBYS: &str = include_str!("standbys.sql");

#[cfg(feature = "diagnose")]
pub(super) const OLD_SNAPSHOT: &str = include_str!("old_snapshot.sql");

/// The statements for the tables of one schema.
#[derive(Clone, Debug)]
pub(super) struct Sql {
    /// Each statement with its parameter types, indexed by [`CREATE`] and so on.
    pub(super) statements: [(String, Vec<Type>); 10],
    /// The variants of these statements for a session behind a pooler.
    pub(super) unprepared: [String; 10],
    /// Advances the token sequence to the server's clock.
    pub(super) raise_sequence: String,
    /// Like `raise_sequence`, as one statement for a connection that is in use.
    pub(super) raise_and_read: String,
    pub(super) raise_above: String,
    pub(super) server_row: String,
    pub(super) server_row_and_is_direct: String,
    /// Fails unless a claim holds its lock.
    pub(super) check_hold: String,
    pub(super) schema_name: String,
    schema_ddl: String,
    tables_ddl: String,
    floor: String,
    /// Grants the user the privileges that it needs, on one line.
    pub(super) grants: String,
    /// Like `grants`, for a read-only client.
    pub(super) read_grants: String,
}

impl Sql {
    /// `schema` must be a name that needs no quotes.
    pub(super) fn new(schema: &str, user: &str) -> Sql {
        let fill = |text: &str| {
            let text = text
                .replace("{row}", ROW)
                .replace("{may_notify}", MAY_NOTIFY)
                .replace("{may_extend}", MAY_EXTEND)
                .replace("{skip_flush}", SKIP_FLUSH)
                .replace("{await_turn}", AWAIT_TURN);
            text.replace("{now}", NOW).replace("{schema}", schema)
        };
        let user = format!("\"{}\"", user.replace('"', "\"\""));
        let for_user = |text: &str| one_line(&fill(text)).replace("{user}", &user);

        let statements = |first_param: &str| {
            let fill = |text: &str| fill(text).replace("{first}", first_param);
            [
                (fill(include_str!("create.sql")), vec![Type::TEXT; 3]),
                (fill(include_str!("swap.sql")), SWAP_TYPES.to_vec()),
                (fill(include_str!("load.sql")), vec![Type::TEXT]),
                (
                    fill(include_str!("list.sql")),
                    vec![Type::TEXT, Type::INT8, Type::INT8, Type::INT8],
                ),
                (
                    fill(include_str!("remove.sql")),
                    vec![Type::TEXT_ARRAY, Type::INT8_ARRAY],
                ),
                (
                    with_timeline(&fill(include_str!("create.sql"))),
                    vec![Type::TEXT; 3],
                ),
                (fill(include_str!("batch.sql")), BATCH_TYPES.to_vec()),
                (fill(include_str!("load_many.sql")), vec![Type::TEXT_ARRAY]),
                (fill(include_str!("edit.sql")), EDIT_TYPES.to_vec()),
                (
                    fill(include_str!("hand_off.sql")),
                    vec![Type::TEXT, Type::TEXT, Type::BOOL, Type::INT8],
                ),
            ]
        };

        let server_row = fill(include_str!("server_row.sql")).replace("{identity}", IDENTITY);
        Sql {
            statements: statements("$1"),
            unprepared: statements(FIRST_WITH_SETTINGS).map(|(text, _)| text),
            raise_sequence: fill(concat!(
                include_str!("alone.sql"),
                include_str!("floor.sql")
            )),
            raise_and_read: fill(include_str!("raise.sql")),
            raise_above: fill(include_str!("raise_above.sql")),
            server_row_and_is_direct: include_str!("server_row_and_is_direct.sql")
                .replace("{server_row}", &server_row)
                .replace("{is_direct}", IS_DIRECT),
            server_row,
            check_hold: fill(include_str!("holds.sql")),
            schema_name: schema.to_owned(),
            schema_ddl: fill(include_str!("schema.sql")),
            tables_ddl: fill(include_str!("tables.sql")),
            floor: fill(include_str!("floor.sql")),
            grants: for_user(include_str!("grants.sql")),
            read_grants: for_user(include_str!("read_grants.sql")),
        }
    }

    /// Makes each write behind a pooler fail on any other server than `identity`. A pooler keeps its
    /// clients' connections open when it changes its server.
    pub(super) fn require_identity(&mut self, identity: &str) {
        let check = one_line(include_str!("checked_first.sql"))
            .replace("{first}", FIRST_WITH_SETTINGS)
            .replace("{identity}", &one_line(IDENTITY))
            .replace("{message}", OTHER_SERVER)
            .replace("{expected}", &identity.replace('\'', "''"));
        let checked_first = format!("({check})");

        for text in &mut self.unprepared {
            *text = text.replace(FIRST_WITH_SETTINGS, &checked_first);
        }
    }

    /// The SQL that an administrator runs so that the user can use locks.
    pub(super) fn setup_sql(&self) -> String {
        format!("{} {} {}", self.ddl(), one_line(&self.floor), self.grants)
    }

    /// Creates the schema and the tables, on one line.
    pub(super) fn ddl(&self) -> String {
        format!(
            "{} {}",
            one_line(&self.schema_ddl),
            one_line(&self.tables_ddl)
        )
    }

    /// Creates the tables, one client at a time: concurrent `IF NOT EXISTS` statements can fail.
    pub(super) fn create_tables(&self) -> String {
        format!("{}{}", include_str!("alone.sql"), self.tables_ddl)
    }

    /// Like [`Sql::create_tables`], but creates the schema first.
    pub(super) fn create_schema(&self) -> String {
        format!(
            "{}{}{}",
            include_str!("alone.sql"),
            self.schema_ddl,
            self.tables_ddl
        )
    }
}

/// Returns the statement [`LOAD`] for another schema than the client's own.
pub(super) fn load_from(schema: &str) -> String {
    let load = include_str!("load.sql").replace("{row}", ROW);
    load.replace("{now}", NOW).replace("{schema}", schema)
}

/// Makes the statement `create` substitute the timeline for [`TIMELINE_MARKER`].
fn with_timeline(create: &str) -> String {
    let filled = |value| format!("replace({value}, E'\\x01', ({READ_TIMELINE}))");
    create
        .replace("$2", &filled("$2"))
        .replace("$3", &filled("$3"))
}
