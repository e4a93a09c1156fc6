//! Finds out whether a server offers TLS, without abandoning a handshake.
//!
//! A server counts each abandoned handshake against the client's host, and blocks all programs on
//! that host after `max_connect_errors` in a row. Only its greeting says whether it offers TLS, but
//! the driver must be told before it connects, and accepts no open socket. So this module reads the
//! greeting itself, and the driver completes that handshake through a relay on the loopback
//! interface. That connection is then closed, so that no request has to pass the relay.

use super::login::log_in;
use futures_util::future::try_join;
use mysql_async::{Error as MyError, OptsBuilder};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

/// Returns `options`, without their TLS settings if the server at `address` offers no TLS.
///
/// # Errors
/// Those of a login with the returned options.
pub(super) async fn negotiate_tls(
    options: OptsBuilder,
    address: SocketAddr,
) -> Result<OptsBuilder, MyError> {
    // A sandbox may have no loopback interface. The caller then has to try TLS.
    let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await else {
        return Ok(options);
    };
    let relay_address = listener.local_addr()?;

    let mut server = TcpStream::connect(address).await?;
    let greeting = read_packet(&mut server).await?;
    let options = if offers_tls(&greeting) {
        options
    } else {
        options.ssl_opts(None)
    };

    // On a Unix socket, the driver would feel safe to send the password itself.
    let relayed = options
        .clone()
        .resolved_ips(Some(vec![relay_address.ip()]))
        .tcp_port(relay_address.port());
    let visit = async { log_in(relayed).await?.disconnect().await };

    // The relay lasts until the server has closed the connection, which may count against a limit.
    // If it fails, the driver reports that, or the server's error that it has received before.
    let relay = async {
        relay(listener, server, &greeting).await.ok();
        Ok(())
    };
    try_join(visit, relay).await?;
    Ok(options)
}

/// The length of a packet's payload in three bytes, and its sequence number.
const HEADER_SIZE: usize = 4;

/// Returns a packet with its header, or as much of it as arrives before the connection is closed.
async fn read_packet(server: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut packet = Vec::new();
    let mut reader = server.take(HEADER_SIZE as u64);
    reader.read_to_end(&mut packet).await?;

    if let [low, middle, high, _] = packet[..] {
        reader.set_limit(u32::from_le_bytes([low, middle, high, 0]).into());
        reader.read_to_end(&mut packet).await?;
    }
    Ok(packet)
}

/// False for any other packet than a greeting, such as the error of a server that is full.
fn offers_tls(packet: &[u8]) -> bool {
    const PROTOCOL_VERSION: u8 = 10;
    const CLIENT_SSL: u16 = 0x0800;
    // The server's version ends with a zero. Then come a connection ID, a nonce and a filler.
    const VERSION_TO_CAPABILITIES: usize = 1 + 4 + 8 + 1;

    let Some([PROTOCOL_VERSION, fields @ ..]) = packet.get(HEADER_SIZE..) else {
        return false;
    };

    let version_size = fields.iter().position(|byte| *byte == 0);
    let capabilities =
        version_size.and_then(|size| fields.get(size + VERSION_TO_CAPABILITIES..)?.first_chunk());
    capabilities.is_some_and(|bytes| u16::from_le_bytes(*bytes) & CLIENT_SSL != 0)
}

async fn relay(listener: TcpListener, mut server: TcpStream, greeting: &[u8]) -> io::Result<()> {
    let (mut driver, _) = listener.accept().await?;
    drop(listener);
    driver.set_nodelay(true)?;
    server.set_nodelay(true)?;

    driver.write_all(greeting).await?;
    copy_bidirectional(&mut driver, &mut server).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn greeting(capabilities: u16) -> Vec<u8> {
        let start = b"\x16\0\0\0\x0a8.4.0\0\x01\0\0\x0012345678\0";
        [&start[..], &capabilities.to_le_bytes()].concat()
    }

    #[test]
    fn only_a_whole_greeting_with_the_flag_offers_tls() {
        let with_tls = greeting(0x0800);

        assert!(offers_tls(&with_tls));
        assert!(!offers_tls(&greeting(!0x0800)));
        assert!(!offers_tls(b"\x17\0\0\0\xff\x10\x04Too many connections"));
        for size in 0..with_tls.len() {
            assert!(!offers_tls(&with_tls[..size]), "{size}");
        }
    }
}
