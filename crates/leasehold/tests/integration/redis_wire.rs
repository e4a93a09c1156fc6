//! The replies and messages that the scripts produce on a Redis server, read from plain sockets.
#![cfg(feature = "redis")]

use crate::support::redis::RedisServer;
use crate::support::redis_client::{Client, NO_COOLDOWN, eventually, long_terms, name};
use leasehold::ClaimId;
use leasehold::engine::Operation;
use leasehold_core::{ClaimOptions, ReleaseReply, RenewReply, ReqNo};
use leasehold_wire::{Call, Space, claim, release};
use rustix::event::{PollFd, PollFlags, epoll, poll};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// A connection that is subscribed to the channel of a client.
struct Bare {
    stream: TcpStream,
    client: u64,
}

impl Bare {
    fn connect(server: &RedisServer, client: u64) -> Bare {
        let mut bare =
            Bare { stream: TcpStream::connect(("127.0.0.1", server.port())).unwrap(), client };
        bare.stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        bare.send(&["HELLO", "3"]);
        bare.wait_for("modules");
        bare.send(&["SUBSCRIBE", &space().channel(client)]);
        bare.wait_for("subscribe");
        bare
    }

    fn claim(&self, no: u64) -> ClaimId {
        ClaimId::new(self.client, no)
    }

    fn send(&mut self, words: &[&str]) {
        let mut request = format!("*{}\r\n", words.len());
        for word in words {
            request += &format!("${}\r\n{word}\r\n", word.len());
        }
        self.stream.write_all(request.as_bytes()).unwrap();
    }

    fn call(&mut self, call: &Call) {
        let count = call.keys().len().to_string();
        let texts = call.keys().iter().chain(call.args()).map(String::as_str);
        let words: Vec<&str> =
            ["EVAL", call.script.source, &count].into_iter().chain(texts).collect();
        self.send(&words);
    }

    fn wait_for(&mut self, text: &str) {
        let mut read = Vec::new();
        while !String::from_utf8_lossy(&read).contains(text) {
            let mut some = [0; 4096];
            let count = self
                .stream
                .read(&mut some)
                .unwrap_or_else(|error| panic!("{text} did not arrive: {error}"));
            assert!(count > 0, "the connection closed before {text} arrived");
            read.extend(&some[..count]);
        }
    }

    fn is_written_to(&self) {
        let patience = rustix::event::Timespec { tv_sec: 20, tv_nsec: 0 };
        let ready = poll(&mut [PollFd::new(&self.stream, PollFlags::IN)], Some(&patience)).unwrap();
        assert_eq!(ready, 1, "client {} received nothing", self.client);
    }
}

fn space() -> Space {
    Space::new(Space::DEFAULT_PREFIX).unwrap()
}

fn ask(claim_id: ClaimId) -> Call {
    let ask = ClaimOptions { no: ReqNo(1), first: true, wait: true, spare: 0 };
    claim(space().keys(&name("r")), claim_id, long_terms(), ask)
}

#[test]
fn the_next_holder_is_written_to_before_the_releaser() {
    let server = RedisServer::start();
    let (mut releaser, mut next) = (Bare::connect(&server, 1), Bare::connect(&server, 2));
    releaser.call(&ask(releaser.claim(1)));
    releaser.wait_for("*3");
    next.call(&ask(next.claim(1)));
    next.wait_for("+0\r\n");

    // epoll reports readable sockets in the order in which they became readable.
    let set = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
    for bare in [&releaser, &next] {
        epoll::add(
            &set,
            &bare.stream,
            epoll::EventData::new_u64(bare.client),
            epoll::EventFlags::IN,
        )
        .unwrap();
    }
    releaser.call(&release(space().keys(&name("r")), releaser.claim(1), NO_COOLDOWN));
    releaser.is_written_to();
    next.is_written_to();
    let mut events =
        [epoll::Event { flags: epoll::EventFlags::IN, data: epoll::EventData::new_u64(0) }; 4];
    assert_eq!(epoll::wait(&set, &mut events[..], None).unwrap(), 2);
    assert_eq!(
        events[..2].iter().map(|event| event.data.u64()).collect::<Vec<_>>(),
        [next.client, releaser.client]
    );

    next.wait_for("granted");
    releaser.wait_for(":1\r\n");
}

/// Returns the address of the next client that releases `key`, from the output of `MONITOR`.
fn releaser_of(monitor: &mut impl BufRead, key: &str) -> String {
    for line in monitor.lines() {
        let line = line.unwrap();
        if line.contains("EVALSHA")
            && line.contains(&format!(" \"{key}\" "))
            && line.contains("+\" \"")
        {
            return line.split(['[', ']']).nth(1).unwrap().split(' ').nth(1).unwrap().to_owned();
        }
    }
    panic!("the monitor connection closed")
}

/// This must hold even though the driver sent the waiter's second request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_waited_releases_by_the_connection_that_hears_though_its_second_ask_went_by_the_driver()
{
    let server = RedisServer::start();
    let url = server.url();
    let (one, other) = (
        leasehold::Client::connect(&url).await.unwrap(),
        leasehold::Client::connect(&url).await.unwrap(),
    );
    let mut monitor = TcpStream::connect(("127.0.0.1", server.port())).unwrap();
    monitor.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    monitor.write_all(b"MONITOR\r\n").unwrap();
    let mut monitor = BufReader::new(monitor);

    let mut last = String::new();
    // On a busy machine, the driver may not have read its reply yet, but not in every round.
    for round in 0..20 {
        // The first time that a client finds a lock held, it sends two requests.
        let text = format!("met for the first time {round}");
        let (key, queue) = (space().lock(&name(&text)), space().keys(&name(&text)).queue);
        let held = one.mutex(&*text).unwrap().acquire().await.unwrap();
        let waiter = other.mutex(&*text).unwrap();
        let waiting = tokio::spawn(async move { waiter.acquire().await });
        eventually("it waits", || server.query::<u64>(&["EXISTS", &queue]) == 1).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        held.release().await.unwrap();
        releaser_of(&mut monitor, &key);
        waiting.await.unwrap().unwrap().release().await.unwrap();

        let releaser = releaser_of(&mut monitor, &key);
        let clients: String = server.query(&["CLIENT", "LIST"]);
        last = clients
            .lines()
            .find(|client| client.contains(&format!(" addr={releaser} ")))
            .expect("the releaser is connected")
            .to_owned();
        if last.contains(" sub=1 ") {
            return;
        }
    }
    panic!("none of 20 releases used the subscribed connection: {last}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_finds_queue_and_counter_whatever_the_name_and_prefix() {
    let server = RedisServer::start();
    for prefix in ["leasehold:", "", "app:", "{app}:"] {
        let url =
            format!("{}?prefix={}", server.url(), prefix.replace('{', "%7B").replace('}', "%7D"));
        let space = Space::new(prefix).unwrap();
        let (one, mut other) = (Client::open(&url).await, Client::open(&url).await);
        for text in ["order:123:pay", "{a}b", "b{a}", "a}", "{leasehold:a}", "a{}b{c}", "ключ"]
        {
            let about = format!("{prefix:?} and {text:?}");
            let renew = async |claim, tokens| {
                let renewal =
                    one.request(text, claim, Operation::Renew { detached: false, tokens });
                one.engine.renew(renewal).await.unwrap()
            };
            let (holder, token) = one.hold(text).await;
            let RenewReply::Renewed(alone) = renew(holder, 3).await else {
                panic!("{about}: the lock must be held")
            };
            let block = alone.block.unwrap_or_else(|| panic!("{about}: tokens must be reserved"));
            assert!(
                block.first > token && block.count == 3 && !alone.others_wait,
                "{about}: {alone:?}"
            );
            let (waiter, _) = other.enqueue(text).await;
            let RenewReply::Renewed(watched) = renew(holder, 0).await else {
                panic!("{about}: the lock must still be held")
            };
            assert!(watched.block.is_none() && watched.others_wait, "{about}: {watched:?}");
            // If a hold expires while others wait, the first waiter is granted.
            server.query::<()>(&["DEL", &space.lock(&name(text))]);
            assert_eq!(renew(holder, 0).await, RenewReply::Lost, "{about}");
            assert!(other.recv_grant(waiter).await.token > block.first, "{about}");
            assert_eq!(
                other.release(text, waiter).await.unwrap(),
                ReleaseReply::Released,
                "{about}"
            );
        }
    }
}
