//! The scripts that keep each client's list of claims, for `leasehold list`.

use crate::support::{Connection, Server, to_text};
use leasehold_core::{ClaimId, ResourceName, Token};
use leasehold_wire::{
    Change, ClientRegistry, Detach, HoldState, Space, detach, forget, registry, registry_field,
};
use std::time::Duration;

const HOUR: Duration = Duration::from_hours(1);
const CLIENT: u64 = 1;

/// The list of one client. Claims are identified by their serial numbers.
struct Registry {
    connection: Connection,
    space: Space,
    _server: Server,
}

impl Registry {
    fn new() -> Registry {
        let server = Server::start();
        Registry {
            connection: server.connect(),
            space: Space::new("p:").unwrap(),
            _server: server,
        }
    }

    /// Each added hold is an hour old, and has the token 7.
    fn update(&mut self, hours: u32, removed: &[u64], added: &[u64]) {
        let client = ClientRegistry {
            client: CLIENT,
            life: HOUR * hours,
            client_info: "{}",
        };
        let removed: Vec<_> = removed.iter().map(claim).collect();
        let change = |serial| Change {
            claim: claim(serial),
            age: HOUR,
            state: HoldState::Held,
            token: Token::new(0, 7),
            resource: ResourceName::new("a").unwrap(),
        };

        let changes: Vec<_> = added.iter().map(change).collect();
        self.connection
            .call(&registry(&self.space, client, &removed, &changes));
    }

    fn detach(&mut self, hours: u32, serial: u64, token: Option<Token>) {
        let resource = ResourceName::new("a").unwrap();
        let hold = Detach {
            claim: claim(&serial),
            life: HOUR * hours,
            token,
            resource,
        };
        self.connection.call(&detach(&self.space, &hold));
    }

    /// Returns the number of entries that are left.
    fn forget(&mut self, serial: Option<u64>) -> String {
        to_text(
            &self
                .connection
                .call(&forget(&self.space, CLIENT, serial.as_ref().map(claim))),
        )
    }

    fn entry(&mut self, serial: u64) -> String {
        self.connection.text(&[
            "HGET",
            &self.space.client(CLIENT),
            &registry_field(claim(&serial)),
        ])
    }

    /// For the client's list, and for the list of clients. Zero if it does not exist.
    fn hours_left(&mut self) -> [i64; 2] {
        [self.space.client(CLIENT), self.space.clients()]
            .map(|key| self.connection.hours_left(&key))
    }
}

fn claim(serial: &u64) -> ClaimId {
    ClaimId::new(CLIENT, *serial)
}

#[test]
fn update_changes_entries_and_drops_expired_clients() {
    let mut list = Registry::new();
    let clients = list.space.clients();
    list.connection.send(&["ZADD", &clients, "1", "expired"]);

    list.update(1, &[], &[1, 2]);
    list.update(1, &[1], &[]);

    assert_eq!(list.entry(1), "");
    assert!(list.entry(2).ends_with(" h 7 a"));
    assert_eq!(
        list.connection.text(&["ZRANGE", &clients, "0", "-1"]),
        "0000000000000001"
    );
}

#[test]
fn lists_live_as_long_as_their_longest_entry() {
    let writes: [fn(&mut Registry, u32); 2] = [
        |list, hours| list.update(hours, &[], &[1]),
        |list, hours| list.detach(hours, 1, None),
    ];

    for write in writes {
        let mut list = Registry::new();
        for (hours, expected) in [(2, 2), (1, 2), (3, 3)] {
            write(&mut list, hours);

            assert_eq!(list.hours_left(), [expected; 2]);
        }
    }
}

#[test]
fn detached_entry_keeps_its_age_and_known_token() {
    let mut list = Registry::new();
    list.update(1, &[], &[1]);
    let held = list.entry(1);

    list.detach(1, 1, None);
    assert_eq!(list.entry(1), held.replace("h 7", "d 7"));

    list.detach(1, 1, Token::new(0, 8));
    assert_eq!(list.entry(1), held.replace("h 7", "d 8"));
}

#[test]
fn late_update_leaves_hold_detached() {
    let mut list = Registry::new();
    list.detach(1, 1, Token::new(0, 7));

    list.update(1, &[], &[1]);

    assert!(list.entry(1).ends_with(" d 7 a"));
}

#[test]
fn list_of_closed_client_goes_with_its_last_detached_hold() {
    let mut list = Registry::new();
    list.update(1, &[], &[1, 2, 3]);
    list.detach(1, 2, None);
    list.detach(1, 3, None);

    assert_eq!(list.forget(None), "2");
    assert_eq!(list.entry(1), "");
    assert_eq!(list.forget(Some(2)), "1");
    assert_eq!(list.hours_left(), [1, 1]);

    assert_eq!(list.forget(Some(3)), "0");
    assert_eq!(list.hours_left(), [0, 0]);
}

#[test]
fn empty_list_stays_until_its_client_closes() {
    let mut list = Registry::new();
    list.update(1, &[], &[1]);

    assert_eq!(list.forget(Some(1)), "0");
    assert_eq!(list.hours_left(), [1, 1]);

    assert_eq!(list.forget(None), "0");
    assert_eq!(list.hours_left(), [0, 0]);
}
