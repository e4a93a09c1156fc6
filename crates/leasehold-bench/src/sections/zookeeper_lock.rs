//! ZooKeeper's lock recipe: each client creates a sequential node, and the lowest holds the lock.
//!
//! This is the baseline for an uncontended lock, so it never waits. It speaks ZooKeeper's binary
//! protocol directly, in which integers are big-endian and strings have a length prefix.

use crate::Error;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub struct ZookeeperLock {
    stream: TcpStream,
}

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const GET_CHILDREN: i32 = 8;

/// Grants all permissions to everyone.
const OPEN_ACL: &[u8] = b"\0\0\0\x01\0\0\0\x1f\0\0\0\x05world\0\0\0\x06anyone";

impl ZookeeperLock {
    pub async fn connect(port: u16) -> Result<ZookeeperLock, Error> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let mut lock = ZookeeperLock { stream };
        // Open a session. The fields are the protocol version and last zxid (0), a timeout of 10 s,
        // the session ID (0), a password of 16 zero bytes, and the read-only flag.
        lock.exchange(
            &[
                &[0; 12][..],
                &10_000_i32.to_be_bytes(),
                &[0; 8],
                &16_i32.to_be_bytes(),
                &[0; 17],
            ]
            .concat(),
        )
        .await?;
        lock.request(
            CREATE,
            &[&frame("/own"), &frame("")[..], OPEN_ACL, &[0; 4]].concat(),
        )
        .await?;
        Ok(lock)
    }

    pub async fn lock_and_release(&mut self) -> Result<(), Error> {
        // Create a node without data. The flags 3 mean ephemeral and sequential.
        let node = self
            .request(
                CREATE,
                &[
                    &frame("/own/lock-"),
                    &frame("")[..],
                    OPEN_ACL,
                    &3_i32.to_be_bytes(),
                ]
                .concat(),
            )
            .await?;
        let children = self
            .request(GET_CHILDREN, &[&frame("/own")[..], &[0]].concat())
            .await?;
        // The reply starts with the number of children.
        if children[..4] != 1_i32.to_be_bytes() {
            return Err("another client uses the lock".into());
        }
        // The version -1 matches any.
        self.request(DELETE, &[&node[..], &(-1_i32).to_be_bytes()].concat())
            .await?;
        Ok(())
    }

    /// Returns the reply without its header: xid, zxid and error code.
    async fn request(&mut self, op: i32, body: &[u8]) -> Result<Vec<u8>, Error> {
        let reply = self
            .exchange(&[&1_i32.to_be_bytes()[..], &op.to_be_bytes(), body].concat())
            .await?;
        match reply.get(12..16) {
            Some([0, 0, 0, 0]) => Ok(reply[16..].to_vec()),
            _ => Err("ZooKeeper rejected a request".into()),
        }
    }

    async fn exchange(&mut self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.stream.write_all(&frame(message)).await?;
        let mut reply = vec![0; usize::try_from(self.stream.read_i32().await?)?];
        self.stream.read_exact(&mut reply).await?;
        Ok(reply)
    }
}

/// Prefixes `bytes` with their length.
fn frame(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    [
        &u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(),
        bytes,
    ]
    .concat()
}
