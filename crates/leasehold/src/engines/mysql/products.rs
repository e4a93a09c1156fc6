//! Recognises the servers that speak MySQL's protocol, but need a setting or do not work.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error as MyError};

pub(super) const COUNTER_RISK: &str = "each TiDB server draws its own range of versions, so with several servers holders lose their locks, and tokens can fall";

/// TiDB cannot change this option of an existing table.
pub(super) const COUNTER_REMEDY: &str =
    "stop all clients and drop the table leasehold_lock, which the next client creates again";

pub(super) const VITESS_WARNING: &str = "Vitess is not supported: keep locks in another store";

/// True if `version`, the server's `VERSION()`, is that of Vitess or of PlanetScale, which runs it.
pub(super) fn is_vitess(version: &str) -> bool {
    version.contains("-Vitess") || version.contains("-PlanetScale")
}

/// True if `version` is that of a product whose servers may each draw their own auto-increment numbers.
pub(super) fn is_distributed(version: &str) -> bool {
    let marks = ["-TiDB-", "-OceanBase", "-TDDL-", "-PXC-"];
    is_vitess(version) || marks.iter().any(|mark| version.contains(mark))
}

/// True if the server is TiDB, and the lock table lacks `AUTO_ID_CACHE=1`.
pub(super) async fn has_counter_per_server(
    conn: &mut Conn,
    version: &str,
) -> Result<bool, MyError> {
    if !version.contains("-TiDB-") {
        return Ok(false);
    }

    match conn.query_first("SHOW CREATE TABLE leasehold_lock").await {
        Ok(Some::<(String, String)>((_, definition))) => Ok(!has_shared_counter(&definition)),
        // The table is missing, or this user may not see its definition.
        Ok(None) | Err(MyError::Server(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

fn has_shared_counter(definition: &str) -> bool {
    let mut words = definition.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '=');
    words.any(|word| word == "AUTO_ID_CACHE=1")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::mysql::SCHEMA;

    #[test]
    fn only_a_cache_of_one_number_is_a_shared_counter() {
        assert!(has_shared_counter(SCHEMA));
        assert!(!has_shared_counter(
            ") ENGINE=InnoDB /*T![auto_id_cache] AUTO_ID_CACHE=100 */"
        ));
        assert!(!has_shared_counter(") ENGINE=InnoDB AUTO_INCREMENT=1"));
    }
}
