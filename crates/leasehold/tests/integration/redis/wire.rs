//! The replies and messages that the scripts produce on a Redis server, read from plain sockets.
//!
//! Only Linux's epoll tells in which order two sockets became readable.
#![cfg(target_os = "linux")]

use crate::support::redis::{RedisServer, call_script};
use crate::support::redis_client::{Client, NO_COOLDOWN, eventually, long_terms, name};
use leasehold::ClaimId;
use leasehold::engine::Operation;
use leasehold_core::{ClaimOptions, ReleaseReply, RenewReply, ReqNo};
use leasehold_wire::{LockCall, Space, claim, raise, release};
use rustix::event::{PollFd, PollFlags, epoll, poll};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// A connection that is subscribed to the channel of a client.
struct RawClient {
    stream: TcpStream,
    client: u64,
}

impl RawClient {
    fn connect(server: &RedisServer, client: u64) -> RawClient {
        let mut raw = RawClient {
            stream: TcpStream::connect(("127.0.0.1", server.port())).unwrap(),
            client,
        };
        raw.stream
            .set_read_timeout(Some(Duration::from_secs(20)))
            .unwrap();
        raw.send(&["HELLO", "3"]);
        raw.read_until("modules");
        raw.send(&["SUBSCRIBE", &space().channel(client)]);
        raw.read_until("subscribe");
        call_script(server, &raise(space().counter()));
        raw
    }

    fn claim(&self, serial: u64) -> ClaimId {
        ClaimId::new(self.client, serial)
    }

    fn send(&mut self, args: &[&str]) {
        let mut request = format!("*{}\r\n", args.len());
        for arg in args {
            request += &format!("${}\r\n{arg}\r\n", arg.len());
        }
        self.stream.write_all(request.as_bytes()).unwrap();
    }

    fn call(&mut self, call: &LockCall) {
        let call = call.to_call(None);
        let key_count = call.keys().len().to_string();
        let params = call.keys().iter().chain(call.args()).map(String::as_str);
        let args: Vec<&str> = ["EVAL", call.script.source, &key_count]
            .into_iter()
            .chain(params)
            .collect();
        self.send(&args);
    }

    fn read_until(&mut self, text: &str) {
        let mut received = Vec::new();
        while !String::from_utf8_lossy(&received).contains(text) {
            let mut chunk = [0; 4096];
            let len = self
                .stream
                .read(&mut chunk)
                .unwrap_or_else(|error| panic!("{text} did not arrive: {error}"));
            assert!(len > 0, "the connection closed before {text} arrived");
            received.extend(&chunk[..len]);
        }
    }

    fn wait_readable(&self) {
        let timeout = rustix::event::Timespec {
            tv_sec: 20,
            tv_nsec: 0,
        };
        let ready = poll(
            &mut [PollFd::new(&self.stream, PollFlags::IN)],
            Some(&timeout),
        )
        .unwrap();
        assert_eq!(ready, 1, "client {} received nothing", self.client);
    }
}

fn space() -> Space {
    Space::new(Space::DEFAULT_PREFIX).unwrap()
}

fn claim_call(claim_id: ClaimId) -> LockCall {
    let options = ClaimOptions {
        no: ReqNo(1),
        first: true,
        wait: true,
        spare: 0,
    };
    claim(space().keys(&name("r")), claim_id, long_terms(), options)
}

#[test]
fn next_holder_is_notified_before_releaser_gets_reply() {
    let server = RedisServer::start();
    let mut releaser = RawClient::connect(&server, 1);
    let mut next = RawClient::connect(&server, 2);
    releaser.call(&claim_call(releaser.claim(1)));
    releaser.read_until("*3");
    next.call(&claim_call(next.claim(1)));
    next.read_until("+0\r\n");

    // epoll reports readable sockets in the order in which they became readable.
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
    for raw in [&releaser, &next] {
        epoll::add(
            &poller,
            &raw.stream,
            epoll::EventData::new_u64(raw.client),
            epoll::EventFlags::IN,
        )
        .unwrap();
    }
    releaser.call(&release(
        space().keys(&name("r")),
        releaser.claim(1),
        NO_COOLDOWN,
    ));
    releaser.wait_readable();
    next.wait_readable();
    let mut events = [epoll::Event {
        flags: epoll::EventFlags::IN,
        data: epoll::EventData::new_u64(0),
    }; 4];
    assert_eq!(epoll::wait(&poller, &mut events[..], None).unwrap(), 2);
    assert_eq!(
        events[..2]
            .iter()
            .map(|event| event.data.u64())
            .collect::<Vec<_>>(),
        [next.client, releaser.client]
    );

    next.read_until("granted");
    releaser.read_until(":1\r\n");
}

/// Returns the address of the next client that releases `key`, from the output of `MONITOR`.
fn next_releaser(monitor: &mut impl BufRead, key: &str) -> String {
    for line in monitor.lines() {
        let line = line.unwrap();
        if line.contains("EVALSHA")
            && line.contains(&format!(" \"{key}\" "))
            && line.contains("+\" \"")
        {
            return line
                .split(['[', ']'])
                .nth(1)
                .unwrap()
                .split(' ')
                .nth(1)
                .unwrap()
                .to_owned();
        }
    }
    panic!("the monitor connection closed")
}

/// This must hold even though the driver sent the waiter's second request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_waiter_releases_on_subscribed_connection() {
    let server = RedisServer::start();
    let url = server.url();
    let one = leasehold::Client::connect(&url).await.unwrap();
    let other = leasehold::Client::connect(&url).await.unwrap();
    let mut monitor = TcpStream::connect(("127.0.0.1", server.port())).unwrap();
    monitor
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    monitor.write_all(b"MONITOR\r\n").unwrap();
    let mut monitor = BufReader::new(monitor);

    let mut last_client = String::new();
    // On a busy machine, the driver may not have read its reply yet, but not in every round.
    for round in 0..20 {
        // The first time that a client finds a lock held, it sends two requests.
        let resource = format!("met for the first time {round}");
        let key = space().lock(&name(&resource));
        let queue = space().keys(&name(&resource)).queue;
        let held = one.mutex(&*resource).unwrap().acquire().await.unwrap();
        let waiter = other.mutex(&*resource).unwrap();
        let waiting = tokio::spawn(async move { waiter.acquire().await });
        eventually("it waits", || server.query::<u64>(&["EXISTS", &queue]) == 1).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        held.release().await.unwrap();
        next_releaser(&mut monitor, &key);
        waiting.await.unwrap().unwrap().release().await.unwrap();

        let releaser = next_releaser(&mut monitor, &key);
        let clients: String = server.query(&["CLIENT", "LIST"]);
        last_client = clients
            .lines()
            .find(|client| client.contains(&format!(" addr={releaser} ")))
            .expect("the releaser is connected")
            .to_owned();
        if last_client.contains(" sub=1 ") {
            return;
        }
    }
    panic!("none of 20 releases used the subscribed connection: {last_client}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_finds_queue_and_counter_for_any_name_and_prefix() {
    let server = RedisServer::start();

    for prefix in ["leasehold:", "", "app:", "{app}:"] {
        let url = format!(
            "{}&prefix={}",
            server.url(),
            prefix.replace('{', "%7B").replace('}', "%7D")
        );
        let space = Space::new(prefix).unwrap();
        let one = Client::open(&url).await;
        let mut other = Client::open(&url).await;

        for resource in [
            "order:123:pay",
            "{a}b",
            "b{a}",
            "a}",
            "{leasehold:a}",
            "a{}b{c}",
            "ключ",
        ] {
            let case = format!("{prefix:?} and {resource:?}");
            let renew = async |claim, tokens| {
                let renewal = one.request(
                    resource,
                    claim,
                    Operation::Renew {
                        detached: false,
                        tokens,
                    },
                );
                one.engine.renew(renewal).await.unwrap()
            };
            let (holder, token) = one.hold(resource).await;
            let RenewReply::Renewed(solo) = renew(holder, 3).await else {
                panic!("{case}: the lock must be held")
            };

            let block = solo
                .block
                .unwrap_or_else(|| panic!("{case}: tokens must be reserved"));
            assert!(
                block.first > token && block.count == 3 && !solo.others_wait,
                "{case}: {solo:?}"
            );

            let (waiter, _) = other.enqueue(resource).await;
            let RenewReply::Renewed(contended) = renew(holder, 0).await else {
                panic!("{case}: the lock must still be held")
            };
            assert!(
                contended.block.is_none() && contended.others_wait,
                "{case}: {contended:?}"
            );

            // If a hold expires while others wait, the first waiter is granted.
            server.query::<()>(&["DEL", &space.lock(&name(resource))]);
            assert_eq!(renew(holder, 0).await, RenewReply::Lost, "{case}");
            assert!(other.recv_grant(waiter).await.token > block.first, "{case}");
            assert_eq!(
                other.release(resource, waiter).await.unwrap(),
                ReleaseReply::Released,
                "{case}"
            );
        }
    }
}
