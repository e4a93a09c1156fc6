//! Rolling restarts of an etcd cluster. From 3.5 on, a member waits 7 s for its open streams.
#![cfg(feature = "etcd")]

use crate::support::scenarios;
use leasehold::GuardState;
use leasehold::blocking::Client;
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::proxy::Proxy;
use std::cell::RefCell;
use std::time::Duration;

/// A client that stays with the departing member loses this lease.
const TTL: Duration = Duration::from_secs(7);

fn hosts(ports: impl Iterator<Item = u16>) -> String {
    let hosts: Vec<String> = ports.map(|port| format!("localhost:{port}")).collect();
    hosts.join(",")
}

/// Clients move to the next member in their URL, so each of these restarts hits them.
fn restart_in_order(members: &mut [EtcdServer]) {
    for member in members {
        member.stop();
        member.restart();
    }
}

fn assert_holder_survives(url: &str, members: &mut [EtcdServer]) {
    let client = Client::connect(url).unwrap();
    let guard = client.mutex("job").unwrap().ttl(TTL).acquire().unwrap();

    restart_in_order(members);

    assert_eq!(guard.state(), GuardState::Held);
    guard.release().unwrap();
}

#[test]
fn holder_survives_rolling_restart() {
    let mut members = EtcdServer::cluster(3, &[]);
    let url = format!("etcd://{}", hosts(members.iter().map(EtcdServer::port)));

    assert_holder_survives(&url, &mut members);
}

#[cfg(feature = "tls")]
#[test]
fn holder_survives_rolling_restart_with_tls() {
    let certificates = crate::tls::Certificates::new();
    let [key, certificate, ca] =
        ["server.key", "server.crt", "ca.crt"].map(|file| certificates.path(file));
    let mut members = EtcdServer::cluster(3, &[]);
    let serve_tls = |member: &mut EtcdServer| member.serve_tls(&key, &certificate);
    let hosts = hosts(members.iter_mut().map(serve_tls));

    assert_holder_survives(&format!("etcd+tls://{hosts}?ca={ca}"), &mut members);
}

#[test]
fn holder_survives_rolling_restart_behind_forwarded_ports() {
    let mut members = EtcdServer::cluster(3, &[]);
    let proxies: Vec<Proxy> = members
        .iter()
        .map(|member| Proxy::for_port(member.port()))
        .collect();
    let url = format!("etcd://{}", hosts(proxies.iter().map(Proxy::port)));

    assert_holder_survives(&url, &mut members);
}

/// The writes that are in flight have an unknown outcome.
#[test]
fn rolling_restart_keeps_exclusion_and_leaks_no_lock() {
    let members = EtcdServer::cluster(3, &[]);
    let url = format!("etcd://{}", hosts(members.iter().map(EtcdServer::port)));
    let members = RefCell::new(members);
    let once = std::sync::Once::new();

    scenarios::take_turns(&url, || {
        once.call_once(|| restart_in_order(&mut members.borrow_mut()));
    });
}
