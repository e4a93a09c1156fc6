//! A Sentinel failover in progress, as the sentinels show it.
//!
//! After `SENTINEL FAILOVER`, the old primary accepts writes that the promoted replica never gets.
//! A majority of the sentinels names the new primary only a second later. But the sentinel that
//! leads the failover announces its choice one timer tick, up to 100 ms, before the promotion.
//! A client that connects later finds that choice in the sentinel's list of replicas.

use super::config::{Address, Target};
use super::connection::{Connection, DeadlineWatch};
use super::handshake::{hello_field, open_authenticated};
use super::script::single_reply;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use leasehold_wire::Reply;
use redis::cmd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Its message is `slave ID HOST PORT @ NAME PRIMARY_HOST PRIMARY_PORT`.
const SELECTED: &str = "+selected-slave";

/// The abort that can follow the selection. Its message is `master NAME HOST PORT`.
///
/// Valkey's coordinated failover also has `-failover-abort-master-timeout`. The replica then keeps
/// its role, which ends the pause without another channel in each user's ACL.
const ABORTED: &str = "-failover-abort-slave-timeout";

/// The channels to which a client subscribes on each sentinel.
pub(super) const CHANNELS: [&str; 3] = ["+switch-master", SELECTED, ABORTED];

/// Sentinel aborts only after its `failover-timeout`, which is three minutes by default.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// A replica that still has its old role after so long will probably not be promoted.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Replaces [`PROMOTION_TIMEOUT`] if the announcement was missed. The failover may then have been
/// stuck for minutes, in which every new client waits this long: three of the sentinel's ticks.
const MISSED_PROMOTION_TIMEOUT: Duration = Duration::from_millis(300);

const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A failover whose new primary this client has not reached yet.
#[derive(Clone)]
pub(crate) struct Failover {
    pub(crate) began_at: Instant,
    /// True once the replica has called itself a primary. Writes to the old one are then lost.
    pub(crate) is_promoted: bool,
    /// True while the replica says that its promotion is overdue. Requests then continue.
    pub(crate) is_stuck: bool,
    /// `None` if the announcement was missed.
    old_primary: Option<Address>,
    replica: Address,
}

impl Failover {
    fn is_new_primary(&self, server: &Address) -> bool {
        match &self.old_primary {
            Some(old_primary) => !old_primary.is_same_server(server),
            None => self.replica.is_same_server(server),
        }
    }

    fn promotion_deadline(&self) -> Instant {
        match self.old_primary {
            Some(_) => self.began_at + PROMOTION_TIMEOUT,
            None => self.began_at + MISSED_PROMOTION_TIMEOUT,
        }
    }
}

/// Tracks the failovers of one primary.
#[derive(Default)]
pub(crate) struct FailoverTracker(Mutex<TrackerState>);

#[derive(Default)]
struct TrackerState {
    /// The server of the driver's connection.
    connected_to: Option<Address>,
    failover: Option<Failover>,
}

impl FailoverTracker {
    pub(crate) fn current(&self, now: Instant) -> Option<Failover> {
        let failover = self.0.locked().failover.clone()?;
        (now < failover.began_at + FAILOVER_TIMEOUT).then_some(failover)
    }

    /// Handles an event of `sentinel`, which may concern another primary than `name`.
    pub(super) fn on_event(
        &self,
        name: &str,
        sentinel: &Address,
        channel: &str,
        message: &str,
        now: Instant,
    ) {
        // The servers speak TLS if the sentinels do.
        let address =
            |host: &str, port: &str| Some(sentinel.with_host(host.to_owned(), port.parse().ok()?));

        let fields: Vec<&str> = message.split(' ').collect();
        match (channel, &fields[..]) {
            (SELECTED, [_, _, host, port, "@", primary, old_host, old_port])
                if *primary == name =>
            {
                if let Some(replica) = address(host, port)
                    && let Some(old_primary) = address(old_host, old_port)
                {
                    self.begin(Some(old_primary), replica, now);
                }
            }
            (ABORTED, [_, primary, ..]) if *primary == name => self.0.locked().failover = None,
            _ => {}
        }
    }

    /// Handles the reply of `sentinel` to `SENTINEL REPLICAS`. True if it shows a failover.
    pub(super) fn on_replicas(&self, sentinel: &Address, replicas: &[Reply], now: Instant) -> bool {
        let Some((host, port)) = replicas.iter().find_map(address_if_selected) else {
            return false;
        };

        // The replica's `master-host` is of no use: the sentinels may spell that server differently.
        self.begin(None, sentinel.with_host(host, port), now);
        true
    }

    fn begin(&self, old_primary: Option<Address>, replica: Address, now: Instant) {
        // Repeated events must not prolong the pause.
        if self.current(now).is_some() {
            return;
        }

        // A delayed event can arrive after this client has switched.
        let mut state = self.0.locked();
        let connected_to = state.connected_to.as_ref();
        if connected_to.is_some_and(|server| server.is_same_server(&replica)) {
            return;
        }

        state.failover = Some(Failover {
            began_at: now,
            is_promoted: false,
            is_stuck: false,
            old_primary,
            replica,
        });
    }

    /// Ends the failover once the driver's connection leads to the new primary.
    pub(super) fn on_connected(&self, server: Address) {
        let mut state = self.0.locked();
        state
            .failover
            .take_if(|failover| failover.is_new_primary(&server));
        state.connected_to = Some(server);
    }

    /// Waits briefly until a failover proves to be real or stuck. A new client does this while it
    /// connects, so that a stuck one does not use up the timeout of its first acquire.
    pub(super) async fn wait_for_verdict(&self, runtime: &Runtime) {
        let deadline = runtime.now() + MISSED_PROMOTION_TIMEOUT + ROLE_POLL_INTERVAL * 2;
        let is_undecided = |failover: Failover| !failover.is_promoted && !failover.is_stuck;

        while runtime.now() < deadline && self.current(runtime.now()).is_some_and(is_undecided) {
            runtime.sleep(ROLE_POLL_INTERVAL).await;
        }
    }

    /// Asks the selected replica for its role until it is promoted, or this failover is over.
    /// `primary` provides the login.
    pub(super) async fn detect_promotion(
        &self,
        failover: Failover,
        primary: Target,
        watch: &Arc<DeadlineWatch>,
    ) {
        let runtime = &watch.runtime;
        let deadline = failover.began_at + FAILOVER_TIMEOUT;
        let is_same = |other: &Failover| other.began_at == failover.began_at;
        let replica = Target {
            address: failover.replica,
            ..primary.with_current_login(false).await
        };

        let mut connection = None;
        while self.current(runtime.now()).as_ref().is_some_and(is_same) {
            let role = read_role(&replica, &mut connection, watch, deadline);
            let role = runtime.timeout_at(deadline, role).await.flatten();

            if let Some(current) = &mut self.0.locked().failover
                && is_same(current)
            {
                let is_overdue = runtime.now() >= current.promotion_deadline();
                current.is_stuck = is_overdue && role.as_deref() == Some("replica");
                current.is_promoted = role.as_deref() == Some("master");
                if current.is_promoted {
                    return;
                }
            }
            runtime.sleep(ROLE_POLL_INTERVAL).await;
        }
    }
}

/// Returns a replica's host and port if a failover has selected it, and is worth waiting for.
fn address_if_selected(replica: &Reply) -> Option<(String, u16)> {
    let field = |name| hello_field(replica, name);
    if !field("flags")?.split(',').any(|flag| flag == "promoted") {
        return None;
    }

    // A replica that dies keeps its flag until the abort. Other clients have resumed by now.
    let silence = Duration::from_millis(field("last-ok-ping-reply")?.parse().unwrap_or(0));
    if silence >= FAILOVER_TIMEOUT {
        return None;
    }

    Some((field("ip")?, field("port")?.parse().ok()?))
}

/// Uses `HELLO`, which unlike `ROLE` needs no permission.
async fn read_role(
    server: &Target,
    connection: &mut Option<Arc<Connection>>,
    watch: &Arc<DeadlineWatch>,
    deadline: Instant,
) -> Option<String> {
    if let Some(open) = connection
        && !open.is_closed()
    {
        let reply = open.request(&[cmd("HELLO").arg(3).clone()], deadline).await;
        return hello_field(&single_reply(reply, "HELLO").ok()?, "role");
    }

    // Sentinel closes all connections to a replica when it promotes it.
    let opened = open_authenticated(server, watch, Arc::new(drop), deadline).await;
    let (opened, hello) = opened.ok()?;
    *connection = Some(opened);
    hello_field(&hello?, "role")
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(0);
    const SELECTION: &str = "slave new:1 new 1 @ orders old 1";

    fn server(host: &str) -> Address {
        Address::Tcp(host.to_owned(), 1)
    }

    fn announce(tracker: &FailoverTracker, channel: &str, message: &str) -> bool {
        tracker.on_event("orders", &server("sentinel"), channel, message, START);
        tracker.current(START).is_some()
    }

    #[test]
    fn only_events_of_the_own_primary_count() {
        let tracker = FailoverTracker::default();

        assert!(!announce(
            &tracker,
            SELECTED,
            "slave orders:1 orders 1 @ orders2 old 1"
        ));
        assert!(announce(&tracker, SELECTED, SELECTION));
        assert!(announce(&tracker, ABORTED, "master orders2 orders 1"));
        assert!(!announce(&tracker, ABORTED, "master orders old 1"));
    }

    #[test]
    fn failover_ends_with_a_new_primary_or_its_timeout() {
        let tracker = FailoverTracker::default();
        announce(&tracker, SELECTED, SELECTION);

        tracker.on_connected(server("old"));
        assert!(tracker.current(START).is_some());
        assert!(tracker.current(START + FAILOVER_TIMEOUT).is_none());

        tracker.on_connected(server("new"));
        assert!(!announce(&tracker, SELECTED, SELECTION));
    }

    fn list_replica(tracker: &FailoverTracker, flags: &str, silence_ms: u32) -> bool {
        let fields = format!("ip new port 1 flags {flags} last-ok-ping-reply {silence_ms}");
        let fields = fields.split(' ').map(|field| Reply::Bytes(field.into()));
        tracker.on_replicas(&server("sentinel"), &[Reply::List(fields.collect())], START);
        tracker.current(START).is_some()
    }

    #[test]
    fn only_a_selected_replica_that_lives_shows_a_failover() {
        let tracker = FailoverTracker::default();

        assert!(!list_replica(&tracker, "slave", 900));
        assert!(!list_replica(&tracker, "slave,promoted", 60_000));
        // The promotion closes the sentinel's own connections too.
        assert!(list_replica(&tracker, "slave,disconnected,promoted", 900));
    }

    #[test]
    fn missed_failover_ends_at_the_selected_replica() {
        let tracker = FailoverTracker::default();
        list_replica(&tracker, "slave,promoted", 0);

        tracker.on_connected(server("old"));
        assert!(tracker.current(START).is_some());

        // The flag stays while the sentinel reconfigures the other replicas.
        tracker.on_connected(server("new"));
        assert!(!list_replica(&tracker, "slave,promoted", 0));
    }
}
