//! The prepared statements that write one record.

use super::session::QueryResult;
use super::{CHECK_VERSION, NOW, SAME_FORMAT, TOKENS_PER_WRITE, WRITABLE};
use crate::engines::record::batch_statement::{Statement, StatementKind};
use mysql_async::Value;
use std::sync::LazyLock;

static CREATE: LazyLock<String> = LazyLock::new(|| {
    let may_write =
        format!("VALUES(version) > version AND (body = '' OR ? <> '' AND {SAME_FORMAT})");
    fill(include_str!("sql/create.sql")).replace("{may}", &may_write)
});

static SWAP: LazyLock<String> = LazyLock::new(|| fill(include_str!("sql/swap.sql")));

fn fill(template: &str) -> String {
    template
        .replace("{check_version}", CHECK_VERSION)
        .replace("{now}", NOW)
        .replace("{writable}", WRITABLE)
}

/// Returns the SQL for a create or a swap.
pub(super) fn sql(statement: &Statement) -> &'static str {
    if statement.kind == StatementKind::Swap {
        &SWAP
    } else {
        &CREATE
    }
}

/// Returns the parameters for [`sql`].
pub(super) fn values(statement: &Statement) -> Vec<Value> {
    let name = Value::from(statement.name.as_str());
    let text = Value::from(&statement.text);

    if statement.kind == StatementKind::Swap {
        let time_base = Value::from(statement.time_base_micros());
        let version = Value::from(statement.version / TOKENS_PER_WRITE);
        let valid_for = Value::from(statement.valid_for_micros());
        return vec![name, time_base, version, valid_for, text];
    }

    let entry = Value::from(&statement.entry);
    vec![name, text, entry.clone(), entry.clone(), entry]
}

/// The server counts an updated row twice, and an inserted row once.
const ROW_UPDATED: u64 = 2;

/// Returns the record's new version, if the statement has written its text.
pub(super) fn new_version(statement: &Statement, result: &QueryResult) -> Option<u64> {
    let is_written = match statement.kind {
        StatementKind::Swap => result.affected == ROW_UPDATED,
        StatementKind::Create | StatementKind::Load => result.affected > 0,
    };

    // An appended queue entry reports no number.
    let number = result
        .insert_id
        .filter(|number| is_written && *number > 0)?;
    Some(number * TOKENS_PER_WRITE)
}
