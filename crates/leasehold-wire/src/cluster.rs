//! Parses the entries of the reply to `CLUSTER SLOTS`.

use crate::{Reply, SLOTS};

/// A range of slots that one node serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRange {
    /// The first and the last slot, with `first <= last`.
    pub slots: (u16, u16),
    /// The node's host. `None` if it is unknown, which means the host that was queried.
    pub host: Option<String>,
    /// The node's port.
    pub port: u16,
}

impl SlotRange {
    /// Parses an entry of the reply to `CLUSTER SLOTS`: first and last slot, the primary, and its
    /// replicas. Returns `None` if the entry is malformed.
    pub fn read(entry: &Reply) -> Option<SlotRange> {
        let Reply::List(fields) = entry else {
            return None;
        };
        let [
            Reply::Int(first),
            Reply::Int(last),
            Reply::List(primary),
            ..,
        ] = &fields[..]
        else {
            return None;
        };
        let [host, Reply::Int(port), extra @ ..] = &primary[..] else {
            return None;
        };

        let slots = (u16::try_from(*first).ok()?, u16::try_from(*last).ok()?);
        if slots.0 > slots.1 || usize::from(slots.1) >= SLOTS {
            return None;
        }

        let host = match as_str(host) {
            // A node without a host name, in a Cluster that prefers them.
            Some("?") => Some(ip_address(extra)?),
            host => host,
        };
        let host = host.filter(|host| !host.is_empty());

        Some(SlotRange {
            slots,
            host: host.map(str::to_owned),
            port: u16::try_from(*port).ok()?,
        })
    }
}

/// Finds the IP address in the fields after the port: the node's id, then name-value pairs. The
/// address is empty if the node does not know it.
fn ip_address(extra: &[Reply]) -> Option<&str> {
    let Some(Reply::List(pairs)) = extra.get(1) else {
        return None;
    };

    let (pairs, _) = pairs.as_chunks();
    let [_, ip] = pairs.iter().find(|[key, _]| as_str(key) == Some("ip"))?;
    as_str(ip)
}

fn as_str(reply: &Reply) -> Option<&str> {
    let Reply::Bytes(bytes) = reply else {
        return None;
    };
    std::str::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str) -> Reply {
        Reply::Bytes(text.as_bytes().to_vec())
    }

    fn entry((first, last): (i64, i64), host: Reply, extra: Vec<Reply>) -> Reply {
        let primary = [vec![host, Reply::Int(7000), bytes("id")], extra].concat();
        Reply::List(vec![
            Reply::Int(first),
            Reply::Int(last),
            Reply::List(primary),
        ])
    }

    #[test]
    fn host_is_name_or_ip_address_or_unknown() {
        let host = |host: Reply, extra| SlotRange::read(&entry((0, 9), host, extra)).unwrap().host;
        let ip = |ip| vec![Reply::List(vec![bytes("ip"), bytes(ip)])];
        assert_eq!(host(bytes("a"), ip("10.0.0.1")).as_deref(), Some("a"));
        assert_eq!(
            host(bytes("?"), ip("10.0.0.1")).as_deref(),
            Some("10.0.0.1")
        );
        for (name, extra) in [("", vec![]), ("?", ip(""))] {
            assert_eq!(host(bytes(name), extra), None);
        }
        assert_eq!(host(Reply::Nil, ip("10.0.0.1")), None);
    }

    #[test]
    fn malformed_entry_is_skipped() {
        for slots in [(9, 3), (-1, 3), (0, SLOTS as i64), (0, i64::MAX)] {
            assert_eq!(
                SlotRange::read(&entry(slots, bytes("a"), vec![])),
                None,
                "{slots:?}"
            );
        }
        assert_eq!(SlotRange::read(&entry((0, 9), bytes("?"), vec![])), None);
        assert_eq!(SlotRange::read(&Reply::List(vec![Reply::Int(0)])), None);
    }
}
