//! A Redis primary with one replica behind a single address, as on a managed service.

use crate::proxy::Proxy;
use crate::redis::RedisServer;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long a detach or a cooldown waits for a replica.
const MAX_WAIT: Duration = Duration::from_secs(1);

const START_TIMEOUT: Duration = Duration::from_mins(1);

/// The servers and their proxies.
pub struct SingleAddress {
    /// The primary, until [`SingleAddress::promote`].
    pub primary: RedisServer,
    /// Its replica.
    pub replica: RedisServer,
    /// Carries the replication.
    pub link: Proxy,
    /// Where clients connect.
    pub address: Proxy,
}

impl SingleAddress {
    /// Returns once the replica acknowledges writes.
    pub fn start() -> SingleAddress {
        let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
        let link = Proxy::for_port(primary.port());
        let port = link.port().to_string();
        let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &port]);

        // The first write may be part of the replica's snapshot, and so prove too little.
        let mut probe = redis::pipe();
        probe.set("probe", 1).del("probe").cmd("WAIT").arg(1).arg(0);
        for _ in 0..2 {
            probe.exec(&mut primary.connection()).unwrap();
        }

        SingleAddress {
            address: Proxy::for_port(primary.port()),
            primary,
            replica,
            link,
        }
    }

    /// Kills the primary as soon as a client waits for the replica.
    ///
    /// Returns false if that wait may have ended before, as after a stall. It began after `started`.
    pub fn crash_during_wait(&mut self, started: Instant) -> bool {
        let mut last_idle = started;
        loop {
            let polled_at = Instant::now();
            let clients: String = self.primary.query(&["INFO", "clients"]);
            if !clients.contains("\nblocked_clients:0") || last_idle.elapsed() >= MAX_WAIT {
                break;
            }

            assert!(
                started.elapsed() < START_TIMEOUT,
                "no client waits for the replica"
            );
            last_idle = polled_at;
            sleep(Duration::from_millis(10));
        }

        self.primary.kill();
        last_idle.elapsed() < MAX_WAIT
    }

    /// Makes the replica the primary at the same address.
    pub fn promote(&self) {
        self.replica.query::<()>(&["REPLICAOF", "NO", "ONE"]);
        self.address.redirect_to(self.replica.port());
    }
}
