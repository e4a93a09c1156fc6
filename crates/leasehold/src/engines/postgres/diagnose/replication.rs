//! The checks of a server's standbys and publications.

use crate::engines::postgres::sql::Sql;
use crate::finding::Finding;
use crate::finding::text::quoted;

/// A row of `standbys.sql`.
pub(super) struct WalClient {
    pub(super) name: String,
    pub(super) role: String,
}

pub(super) fn check_standbys(clients: &[WalClient], synchronous_names: &str) -> Finding {
    let id = "postgres.standby";
    let with_role = |role: &str| -> Vec<&str> {
        let clients = clients.iter().filter(|client| client.role == role);
        clients.map(|client| client.name.as_str()).collect()
    };
    let standbys = with_role("standby");
    let unknown = with_role("unknown");
    let others = with_role("other");

    let has_standbys = !standbys.is_empty() || !unknown.is_empty();
    let needs_no_standby = can_confirm_alone(&others, synchronous_names);

    if (synchronous_names.contains('*') && !others.is_empty()) || (needs_no_standby && has_standbys)
    {
        let names = parse_names(synchronous_names).names;
        let is_named = |other: &&str| names.iter().any(|name| matches_name(name, other));
        let others: Vec<&str> = others.iter().copied().filter(is_named).collect();
        let observed = format!(
            "synchronous_standby_names = {synchronous_names}, which includes {}",
            others.join(", ")
        );
        return Finding::warning(id, "a client that is no standby can confirm commits", observed)
            .means("A failover may then lose the last locks. Without a standby, all commits stop while that client is away.")
            .remedy("# name only the standbys in synchronous_standby_names, or reset it if there is none");
    }
    if !synchronous_names.is_empty() && !needs_no_standby {
        let title = "locks reach a standby before they are granted";
        return Finding::ok(id, title, synchronous_names);
    }
    if !has_standbys {
        return Finding::ok(id, "no standby", "a failover cannot lose locks");
    }

    let observed = if unknown.is_empty() {
        format!("{} asynchronous standbys", standbys.len())
    } else {
        format!(
            "{} asynchronous standbys or archivers, which only a role with pg_read_all_stats can tell apart",
            standbys.len() + unknown.len()
        )
    };
    Finding::warning(id, "a failover may lose the last locks", observed)
        .means("After a failover two processes can hold the same lock, unless its holder restores it in time (see postgres.recovery). No holder restores a reservation or a cooldown.")
        .costs("every commit of every application on this server waits for one of the named standbys, and none completes while all of them are down")
        .remedy(synchronous_remedy(&standbys, &others))
}

/// True if a commit needs no confirmation but those of `others`.
fn can_confirm_alone(others: &[&str], synchronous_names: &str) -> bool {
    // `walproposer` is Neon's storage, which replays nothing.
    if synchronous_names == "walproposer" {
        return false;
    }

    let SynchronousNames { required, names } = parse_names(synchronous_names);
    let is_named = |other: &&&str| names.iter().any(|name| matches_name(name, other));
    others.iter().filter(is_named).count() >= required
}

fn matches_name(name: &str, client: &str) -> bool {
    name == "*" || name.eq_ignore_ascii_case(client)
}

struct SynchronousNames {
    /// How many of the clients must confirm a commit.
    required: usize,
    names: Vec<String>,
}

/// Parses `a, b`, `2 (a, b)`, `FIRST 2 (a, b)` or `ANY 2 (a, b)`. A name may be in double quotes.
fn parse_names(setting: &str) -> SynchronousNames {
    let mut required = 1;
    let mut names = vec![String::new()];
    let mut is_quoted = false;
    let mut characters = setting.chars().peekable();

    while let Some(character) = characters.next() {
        let name = names.last_mut().expect("the list is never empty");
        match character {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => name.push('"'),
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => name.push(character),
            '(' => {
                let number = name.trim_start_matches(char::is_alphabetic);
                required = number.parse().unwrap_or(1);
                name.clear();
            }
            ',' => names.push(String::new()),
            _ if character == ')' || character.is_whitespace() => {}
            _ => name.push(character),
        }
    }

    names.retain(|name| !name.is_empty());
    SynchronousNames { required, names }
}

/// Returns a command only if its standbys are certain, and one of them may fail.
fn synchronous_remedy(standbys: &[&str], others: &[&str]) -> String {
    let command = |names: &str| {
        let value = format!("ANY 1 ({names})").replace('\'', "''");
        let sql = format!("ALTER SYSTEM SET synchronous_standby_names = '{value}'");
        format!("psql -c {} -c 'SELECT pg_reload_conf()'", quoted(&sql))
    };

    // Even in quotes, `*` matches every client.
    let is_distinct = |name: &&str| !["", "*"].contains(name) && !others.contains(name);
    if standbys.is_empty() || !standbys.iter().all(is_distinct) {
        return "# give each standby an application_name of its own, and list two or more in synchronous_standby_names: ANY 1 (NAME, NAME)".to_owned();
    }

    let mut names: Vec<String> = standbys
        .iter()
        .map(|name| format!("\"{}\"", name.replace('"', "\"\"")))
        .collect();
    names.dedup();
    if standbys.len() == 1 {
        let command = command(&format!("{}, SECOND", names[0]));
        return format!("# add a second standby, and only then: {command}");
    }
    command(&names.join(", "))
}

/// `names` are the publications that include the lock table, or would include it.
pub(super) fn check_publications(names: &str, has_table: bool, sql: &Sql) -> Finding {
    let id = "postgres.publication";
    let observed = format!(
        "the publication {names} includes every table of the schema {}",
        sql.schema_name
    );
    let risk = "A subscriber that lacks the lock table stops replicating all tables, and this server keeps its WAL until the disk is full. A change-data-capture client needs no such table.";

    let on_subscribers = format!("# on each subscriber:\npsql -c {}", quoted(&sql.ddl()));
    if has_table {
        return Finding::note(id, "the lock table is published", observed)
            .means(risk)
            .remedy(on_subscribers);
    }

    Finding::warning(id, "the lock table would be published", observed)
        .means(format!(
            "{risk} While this database has a pgoutput slot, no client creates the table, and its error has the SQL for this server. This check has created nothing."
        ))
        .remedy(on_subscribers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_clients_confirm_alone_only_if_enough_are_named() {
        let others = ["copy", "a, \"b\" (1)", ""];

        for setting in [
            "copy",
            "db, COPY",
            "1(db,copy)",
            "any 2 (copy, \"a, \"\"b\"\" (1)\")",
        ] {
            assert!(can_confirm_alone(&others, setting), "{setting}");
        }
        for setting in ["", "db", "copy2", "a", "FIRST 2 (db, copy)", "2 (copy, db)"] {
            assert!(!can_confirm_alone(&others, setting), "{setting}");
        }
    }

    #[test]
    fn only_two_distinct_standbys_get_a_command() {
        let is_comment = |standbys, others| synchronous_remedy(standbys, others).starts_with('#');

        assert!(is_comment(&[], &[]));
        assert!(is_comment(&["a"], &[]));
        assert!(is_comment(&["a", "*"], &[]));
        assert!(is_comment(&["a", "b"], &["b"]));
        assert!(!is_comment(&["a", "a"], &["b"]));
    }
}
