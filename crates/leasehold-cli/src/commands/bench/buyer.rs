//! A process of buyers. They acquire, read the stock, wait, sell and release until the sale ends.

use super::messages::{BuyerMessage, BuyerSetup, ShopMessage};
use super::protocols::{BenchHold, BenchLock, Connection, believed_until};
use super::shop::Proof;
use crate::os::{self, child_process, json_lines, signals};
use crate::output::exit;
use crate::output::fault::{Fault, refused};
use crate::store::Store;
use crate::store::client::{disconnect, on_runtime};
use std::cell::RefCell;
use std::collections::HashMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream as StdStream;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The hidden command that makes this program a process of buyers: `leasehold __buyers FD`.
pub const HIDDEN: &str = "__buyers";

/// How long a buyer waits between reading the stock and selling.
const THOUGHT: Duration = Duration::from_millis(2);

/// Runs as a process of buyers until the parent closes the socket, or dies.
pub fn main(args: &[OsString]) -> ExitCode {
    match socket(args) {
        Ok(socket) => {
            let _ = on_runtime(serve(socket));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("leasehold: internal command, not for use by hand: {error}");
            exit::USAGE.into()
        }
    }
}

fn socket(args: &[OsString]) -> io::Result<StdStream> {
    let [fd] = args else { return Err(ErrorKind::InvalidInput.into()) };
    let socket = child_process::parent(fd)?;
    // The parent handles the signals that a terminal sends to the whole process group.
    signals::block(&signals::FORWARDED)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

type MessageLines = Lines<BufReader<OwnedReadHalf>>;

async fn serve(socket: StdStream) -> Result<(), Fault> {
    let (reading, writing) = UnixStream::from_std(socket).map_err(refused)?.into_split();
    let mut lines = BufReader::new(reading).lines();
    let Some(setup) = next::<BuyerSetup>(&mut lines).await else { return Ok(()) };
    let (to_parent, messages) = unbounded_channel();
    let writer = tokio::task::spawn_local(write_messages(writing, messages));
    if let Err(fault) = buy_all(&setup, &mut lines, &to_parent).await {
        let _ = to_parent.send(BuyerMessage::Failed { code: fault.code, message: fault.message });
    }
    drop(to_parent);
    let _ = writer.await;
    Ok(())
}

/// Runs the buyers until the parent closes the socket, which ends every wait, or until an error
/// stops them.
async fn buy_all(
    setup: &BuyerSetup,
    lines: &mut MessageLines,
    to_parent: &UnboundedSender<BuyerMessage>,
) -> Result<(), Fault> {
    let connection = Connection::open(&Store::at(&setup.url), setup.protocol).await?;
    let lock = connection.lock(&setup.name, Duration::from_millis(setup.ttl_ms))?;
    let counter = ShopClient { to_parent: to_parent.clone(), inboxes: Rc::default() };
    let _ = to_parent.send(BuyerMessage::Up);
    let answer = match next::<ShopMessage>(lines).await {
        Some(ShopMessage::Open) => {
            let mut buyers = JoinSet::new();
            for buyer in 0..setup.buyers {
                buyers.spawn_local(buy(lock.clone(), counter.shop(buyer)));
            }
            tokio::select! {
                () = read_replies(lines, &counter) => Ok(()),
                answer = first_fault(&mut buyers) => Err(answer),
            }
        }
        _ => Ok(()),
    };
    drop(lock);
    if let Connection::Leasehold(client) = connection {
        disconnect(client).await;
    }
    answer
}

/// Waits for a buyer that fails. Never returns if all buyers end normally.
async fn first_fault(buyers: &mut JoinSet<Result<(), Fault>>) -> Fault {
    while let Some(ended) = buyers.join_next().await {
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(fault)) => return fault,
            Err(error) => {
                return Fault { code: exit::LOST, message: format!("a buyer broke down: {error}") };
            }
        }
    }
    std::future::pending().await
}

/// One buyer, until the stock is sold out.
async fn buy(lock: BenchLock, mut shop: ShopConnection) -> Result<(), Fault> {
    loop {
        let asked = os::now();
        let hold = lock.acquire().await?;
        let entered_ns = os::now().as_nanos();
        let mut goes_on = true;
        if hold.is_held() {
            let waited_ns = entered_ns.saturating_sub(asked.as_nanos());
            let entry = Entered {
                waited_ns,
                entered_ns,
                deadline_ns: hold.deadline().as_nanos(),
                proof: hold.proof(),
            };
            goes_on = shop.visit(entry, &hold).await;
            shop.send(BuyerMessage::Left {
                buyer: shop.buyer,
                until_ns: believed_until(&hold).as_nanos(),
            });
        }
        hold.release().await?;
        if !goes_on {
            return Ok(());
        }
    }
}

/// The message of a buyer that enters the shop.
struct Entered {
    waited_ns: u64,
    entered_ns: u64,
    deadline_ns: u64,
    proof: Option<Proof>,
}

/// The connection of this process's buyers to the shop.
#[derive(Clone)]
struct ShopClient {
    to_parent: UnboundedSender<BuyerMessage>,
    inboxes: Rc<RefCell<HashMap<u32, UnboundedSender<ShopMessage>>>>,
}

impl ShopClient {
    fn shop(&self, buyer: u32) -> ShopConnection {
        let (inbox, replies) = unbounded_channel();
        self.inboxes.borrow_mut().insert(buyer, inbox);
        ShopConnection { buyer, to_parent: self.to_parent.clone(), replies }
    }
}

/// One buyer's connection to the shop.
struct ShopConnection {
    buyer: u32,
    to_parent: UnboundedSender<BuyerMessage>,
    replies: UnboundedReceiver<ShopMessage>,
}

impl ShopConnection {
    fn send(&self, message: BuyerMessage) {
        let _ = self.to_parent.send(message);
    }

    /// Reads the stock, waits, checks the lock for the last time, and sells. Returns false if the
    /// stock is sold out.
    async fn visit(&mut self, entry: Entered, hold: &BenchHold) -> bool {
        let buyer = self.buyer;
        let Entered { waited_ns, entered_ns, deadline_ns, proof } = entry;
        self.send(BuyerMessage::Entered { buyer, waited_ns, entered_ns, deadline_ns, proof });
        let left = match self.replies.recv().await {
            Some(ShopMessage::Stock { left, .. }) => left,
            Some(_) => return true,
            None => return false,
        };
        if left == 0 {
            return false;
        }
        sleep(THOUGHT).await;
        if !hold.is_held() {
            return true;
        }
        // Between this check and the sale lies the gap that no lock can close. Here the parent
        // stops and kills processes.
        self.send(BuyerMessage::Ready { buyer });
        if self.replies.recv().await == Some(ShopMessage::Go { buyer }) {
            self.send(BuyerMessage::Sell { buyer, item: left });
            self.replies.recv().await;
        }
        true
    }
}

/// Sends the buyers' messages to the parent.
async fn write_messages(
    mut writing: OwnedWriteHalf,
    mut messages: UnboundedReceiver<BuyerMessage>,
) {
    while let Some(message) = messages.recv().await {
        if writing.write_all(&json_lines::line(&message)).await.is_err() {
            return;
        }
    }
}

/// Passes the parent's messages to the buyers, until the parent closes the socket.
async fn read_replies(lines: &mut MessageLines, counter: &ShopClient) {
    while let Some(reply) = next::<ShopMessage>(lines).await {
        let inboxes = counter.inboxes.borrow();
        if let Some(inbox) = reply.buyer().and_then(|buyer| inboxes.get(&buyer)) {
            let _ = inbox.send(reply);
        }
    }
}

async fn next<T: serde::de::DeserializeOwned>(lines: &mut MessageLines) -> Option<T> {
    serde_json::from_str(&lines.next_line().await.ok()??).ok()
}
