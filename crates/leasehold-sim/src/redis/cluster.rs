//! The slots of a Redis Cluster: which node serves a key, also while its slot migrates.
//!
//! The redirects follow those of Redis. `MOVED` names the owner of a slot. While a slot migrates,
//! `ASK` sends one request to the importing shard, and `TRYAGAIN` rejects a request of whose keys
//! only some are there.

use super::resp::{Resp, bulk, error};
use super::{Deployment, ServerId, wall_clock};

pub(super) const SHARDS: usize = 3;
const SLOTS: usize = 16384;

/// The slots that have moved from their initial shard, and the one that is migrating.
#[derive(Default)]
pub(super) struct Slots {
    pub(super) moved: std::collections::BTreeMap<usize, usize>,
    /// The slot, and the shard that imports it.
    pub(super) migrating: Option<(usize, usize)>,
}

/// Returns the slot of a key, from the CRC-16 of the key or of its `{tag}`.
pub(super) fn slot_of(key: &str) -> usize {
    let tag = key
        .split_once('{')
        .and_then(|(_, rest)| rest.split_once('}'))
        .map(|(tag, _)| tag);
    let shift = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    let bytes = tag.filter(|tag| !tag.is_empty()).unwrap_or(key).bytes();
    let crc = bytes.fold(0, |crc, byte| {
        (0..8).fold(crc ^ (u16::from(byte) << 8), shift)
    });
    usize::from(crc) % SLOTS
}

impl Slots {
    pub(super) fn owner(&self, slot: usize) -> usize {
        self.moved
            .get(&slot)
            .copied()
            .unwrap_or(slot * SHARDS / SLOTS)
    }
}

impl Deployment {
    /// Returns the error reply if the node does not serve these keys.
    pub(super) fn redirect(&self, id: ServerId, keys: &[String], is_asking: bool) -> Option<Resp> {
        let slots = self.slots.as_ref()?;
        let slot = slot_of(keys.first()?);
        if keys[1..].iter().any(|key| slot_of(key) != slot) {
            return Some(error(
                "CROSSSLOT Keys in request don't hash to the same slot",
            ));
        }
        let server = self.server(id);
        let serves = |shard| id.shard == shard && server.accepts_writes;
        let redirect_to = |code, shard| {
            Some(error(format_args!(
                "{code} {slot} {}:6379",
                self.primary(shard).host()
            )))
        };
        let missing = keys
            .iter()
            .filter(|key| server.keys.get(key, wall_clock()).is_none())
            .count();
        let try_again = || {
            Some(error(
                "TRYAGAIN Multiple keys request during rehashing of slot",
            ))
        };
        let owner = slots.owner(slot);
        match slots.migrating.filter(|(migrating, _)| *migrating == slot) {
            Some((_, target)) if serves(owner) && missing == keys.len() => {
                redirect_to("ASK", target)
            }
            Some(_) if serves(owner) && missing > 0 => try_again(),
            Some((_, target)) if serves(target) && is_asking => {
                if keys.len() > 1 && missing > 0 {
                    try_again()
                } else {
                    None
                }
            }
            _ if serves(owner) => None,
            _ => redirect_to("MOVED", owner),
        }
    }

    /// The part of `CLUSTER NODES` that shows a node's replicas. A former primary keeps its own.
    pub(super) fn cluster_nodes(&self, id: ServerId) -> Resp {
        let own = id.host();
        let mut text = format!("{own} - myself,master - 0 0 1 connected 0\n");
        for replica in self.replicas_of(id.shard) {
            text += &format!("{} - slave {own} 0 0 1 connected\n", replica.host());
        }
        bulk(text)
    }

    /// The reply to `CLUSTER SLOTS`. A former primary still reports itself.
    pub(super) fn slot_ranges(&self, id: ServerId, slots: &Slots) -> Resp {
        // A range starts at each shard's first slot, and on both sides of a slot that has moved.
        let first_slots = (0..=SHARDS).map(|shard| (shard * SLOTS).div_ceil(SHARDS));
        let mut starts: Vec<usize> = slots
            .moved
            .keys()
            .flat_map(|slot| [*slot, slot + 1])
            .chain(first_slots)
            .collect();
        starts.sort_unstable();
        starts.dedup();
        let range = |bounds: &[usize]| {
            let shard = slots.owner(bounds[0]);
            let is_self = id.shard == shard && self.server(id).accepts_writes;
            let host = if is_self { id } else { self.primary(shard) }.host();
            let hosts = std::iter::once(host).chain(self.replicas_of(shard).map(ServerId::host));
            let nodes =
                hosts.map(|host| Resp::List(vec![bulk(&host), Resp::Int(6379), bulk(&host)]));

            let range = [Resp::Int(bounds[0] as i64), Resp::Int(bounds[1] as i64 - 1)];
            Resp::List(range.into_iter().chain(nodes).collect())
        };
        Resp::List(starts.windows(2).map(range).collect())
    }
}
