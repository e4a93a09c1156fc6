//! A buyer process. Its buyers acquire, read the stock, wait, sell and release until the sale ends.
//!
//! A sale starts several of these processes. Each buyer is a task that competes for one lock. The
//! stock is in the parent process, the *shop*, so every read and sale is a message to it.

use super::messages::{BuyerHold, BuyerMessage, BuyerSetup, ShopMessage, ShopReply};
use super::protocols::{SaleHold, SaleLock};
use crate::os::{self, json_lines, spawn_local};
use crate::output::exit;
use crate::output::fault::{Fault, os_fault};
use crate::store::Store;
use crate::store::client::block_on;
use crate::stress::children::connect_to_parent;
use crate::stress::join_tasks;
use std::ffi::OsString;
use std::io;
use std::os::unix::net::UnixStream as StdStream;
use std::process::ExitCode;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The hidden subcommand that starts a buyer process: `leasehold __buyers FD`.
pub const SUBCOMMAND: &str = "__buyers";

/// Runs a buyer process until the parent closes the socket or dies.
pub fn main(args: &[OsString]) -> ExitCode {
    match parent_socket(args) {
        Ok(socket) => {
            let _ = block_on(serve(socket));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("leasehold: internal command, not for use by hand: {error}");
            exit::USAGE.into()
        }
    }
}

fn parent_socket(args: &[OsString]) -> io::Result<StdStream> {
    let socket = connect_to_parent(args)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

type MessageLines = Lines<BufReader<OwnedReadHalf>>;

async fn serve(socket: StdStream) -> Result<(), Fault> {
    let (reader, writer) = UnixStream::from_std(socket).map_err(os_fault)?.into_split();
    let mut lines = BufReader::new(reader).lines();
    let Some(setup) = read_message::<BuyerSetup>(&mut lines).await else {
        return Ok(());
    };

    let (to_parent, messages) = unbounded_channel();
    let write_task = spawn_local(write_messages(writer, messages));
    if let Err(fault) = run_buyers(&setup, &mut lines, &to_parent).await {
        let _ = to_parent.send(BuyerMessage::Failed {
            code: fault.code,
            message: fault.message,
        });
    }

    // The write task ends once all senders are gone, so the parent receives the last message.
    drop(to_parent);
    let _ = write_task.await;
    Ok(())
}

/// Runs the buyers until one fails or the parent closes the socket, which cancels every wait.
async fn run_buyers(
    setup: &BuyerSetup,
    lines: &mut MessageLines,
    to_parent: &UnboundedSender<BuyerMessage>,
) -> Result<(), Fault> {
    let lock = SaleLock::open(&Store::from_url(&setup.url)?, setup).await?;
    let _ = to_parent.send(BuyerMessage::Up);

    let mut result = Ok(());
    if read_message(lines).await == Some(ShopMessage::Open) {
        let mut buyers = JoinSet::new();
        let mut inboxes = Vec::new();
        for buyer in 0..setup.buyers {
            let (inbox, replies) = unbounded_channel();
            inboxes.push(inbox);
            let shop = ShopConnection {
                buyer,
                think_delay: Duration::from_millis(setup.think_delay_ms),
                to_parent: to_parent.clone(),
                replies,
            };
            buyers.spawn_local(run_buyer(lock.clone(), shop));
        }

        tokio::select! {
            () = read_replies(lines, &inboxes) => {}
            Err(fault) = join_tasks(buyers) => result = Err(fault),
        }
    }

    lock.close().await;
    result
}

async fn run_buyer(lock: SaleLock, mut shop: ShopConnection) -> Result<(), Fault> {
    loop {
        let requested_at = os::now();
        let hold = lock.acquire().await?;
        let entered_ns = os::now().as_nanos();

        let mut in_stock = true;
        if hold.is_held() {
            let waited_ns = entered_ns.saturating_sub(requested_at.as_nanos());
            let entry = BuyerHold {
                waited_ns,
                entered_ns,
                deadline_ns: hold.deadline().as_nanos(),
                proof: hold.proof(),
            };
            in_stock = shop.try_buy(entry, &hold).await;

            let until_ns = os::now().min(hold.deadline()).as_nanos();
            shop.send(BuyerMessage::Left {
                buyer: shop.buyer,
                until_ns,
            });
        }

        hold.release().await?;
        if !in_stock {
            return Ok(());
        }
    }
}

struct ShopConnection {
    buyer: u32,
    think_delay: Duration,
    to_parent: UnboundedSender<BuyerMessage>,
    replies: UnboundedReceiver<ShopReply>,
}

impl ShopConnection {
    fn send(&self, message: BuyerMessage) {
        let _ = self.to_parent.send(message);
    }

    /// Reads the stock, waits, checks the lock one last time, and sells. Returns false if sold out.
    async fn try_buy(&mut self, entry: BuyerHold, hold: &SaleHold) -> bool {
        let buyer = self.buyer;
        self.send(BuyerMessage::Entered { buyer, hold: entry });
        let stock = match self.replies.recv().await {
            Some(ShopReply::Stock(stock)) => stock,
            Some(_) => return true,
            None => return false,
        };
        if stock == 0 {
            return false;
        }

        sleep(self.think_delay).await;
        if !hold.is_held() {
            return true;
        }

        // No lock can close the gap between this check and the sale. The parent injects faults
        // here.
        self.send(BuyerMessage::Ready { buyer });
        if self.replies.recv().await == Some(ShopReply::Go) {
            self.send(BuyerMessage::Sell { buyer, item: stock });
            self.replies.recv().await;
        }

        true
    }
}

async fn write_messages(mut writer: OwnedWriteHalf, mut messages: UnboundedReceiver<BuyerMessage>) {
    while let Some(message) = messages.recv().await {
        if writer
            .write_all(&json_lines::encode(&message))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Dispatches the parent's replies to the buyers, until the parent closes the socket.
async fn read_replies(lines: &mut MessageLines, inboxes: &[UnboundedSender<ShopReply>]) {
    while let Some(message) = read_message(lines).await {
        if let ShopMessage::To(buyer, reply) = message {
            let _ = inboxes[buyer as usize].send(reply);
        }
    }
}

async fn read_message<T: serde::de::DeserializeOwned>(lines: &mut MessageLines) -> Option<T> {
    serde_json::from_str(&lines.next_line().await.ok()??).ok()
}
