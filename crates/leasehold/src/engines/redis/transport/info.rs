//! Parses the reply to `INFO`.

use leasehold_wire::Reply;
use redis::{Cmd, cmd};
use std::collections::BTreeMap;

/// The fields of a reply to `INFO`. Managed services and proxies leave out many, or all of them.
#[derive(Debug, Default)]
pub(crate) struct Info {
    fields: BTreeMap<String, String>,
}

impl Info {
    /// Builds the request for one section. Before Redis 7, a request cannot name several.
    pub(crate) fn query(section: &str) -> Cmd {
        cmd("INFO").arg(section).clone()
    }

    /// Reads a reply. A rejection has no fields.
    pub(crate) fn read(reply: &Reply) -> Info {
        match reply {
            Reply::Bytes(text) => Info::parse(&String::from_utf8_lossy(text)),
            _ => Info::default(),
        }
    }

    pub(crate) fn parse(text: &str) -> Info {
        let mut info = Info::default();
        for (name, value) in text.lines().filter_map(|line| line.split_once(':')) {
            info.add_if_missing(name, value.trim());
        }
        info
    }

    pub(crate) fn add_if_missing(&mut self, name: &str, value: &str) {
        let entry = self.fields.entry(name.to_owned());
        entry.or_insert_with(|| value.to_owned());
    }

    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(String::as_str)
    }

    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        (self.fields.iter()).map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    /// Returns how often a command was called, from the section `commandstats`, which lists only
    /// those that were. `command` is in lower case.
    pub(crate) fn calls(&self, command: &str) -> Option<u64> {
        let stats = self.field(&format!("cmdstat_{command}"))?;
        subfield(stats, "calls")?.parse().ok()
    }
}

/// Returns one part of a field such as `ip=10.0.0.2,port=6379,state=online,offset=1234,lag=0`.
pub(crate) fn subfield<'v>(value: &'v str, name: &str) -> Option<&'v str> {
    value
        .split(',')
        .find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_by_their_whole_name() {
        let info = Info::parse("# Memory\r\nmaxmemory_policy:noeviction\r\nmaxmemory:7\r\n");

        assert_eq!(info.field("maxmemory_policy"), Some("noeviction"));
        assert_eq!(info.number("maxmemory"), Some(7));
        assert_eq!(info.field("memory"), None);
    }

    #[test]
    fn value_may_contain_colons() {
        let info = Info::parse("slave0:ip=::1,port=6379\r\n");

        assert_eq!(subfield(info.field("slave0").unwrap(), "ip"), Some("::1"));
    }

    #[test]
    fn calls_leave_out_rejected_ones() {
        let info = Info::parse("cmdstat_flushdb:rejected_calls=9,calls=2,usec=40\r\n");

        assert_eq!(info.calls("flushdb"), Some(2));
        assert_eq!(info.calls("flushall"), None);
    }

    #[test]
    fn rejection_has_no_fields() {
        let rejection = Reply::Error("NOPERM".into(), "role:master".into());

        assert_eq!(Info::read(&rejection).field("role"), None);
    }
}
