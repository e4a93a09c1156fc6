//! The proxy with which all benchmarks put a store a network hop away.
//!
//! The testkit's fault proxy does not read while it delays a chunk, so its delays add up. Here each
//! chunk is due at a fixed time after its arrival, as on a wire.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// How long a measurement of the round trip takes, unless a single one takes longer.
const PROBE_DURATION: Duration = Duration::from_millis(50);

/// Relays connections to one server on loopback, and delays both directions alike.
pub struct DelayProxy {
    port: u16,
    server_port: u16,
    delay: Duration,
    stopped: Arc<AtomicBool>,
}

impl DelayProxy {
    /// Starts a proxy that adds at least `delay` to each round trip.
    pub fn start(server_port: u16, delay: Duration) -> io::Result<DelayProxy> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let proxy = DelayProxy {
            port: listener.local_addr()?.port(),
            server_port,
            delay,
            stopped: Arc::default(),
        };

        let stopped = Arc::clone(&proxy.stopped);
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept()
                && !stopped.load(Ordering::SeqCst)
            {
                // If the server is down, the client sees its connection close.
                let _ = relay(client, server_port, delay / 2);
            }
        });
        Ok(proxy)
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's `url` with the proxy's port.
    pub fn reroute(&self, url: &str) -> String {
        url.replace(
            &format!(":{}", self.server_port),
            &format!(":{}", self.port),
        )
    }

    /// Returns the median round trip of one byte, which includes the proxy's wake-ups. It uses a
    /// second instance in front of an echo, so that it needs no store's protocol.
    pub fn measure_round_trip(&self) -> io::Result<Duration> {
        let (mut near, mut far) = delayed_pair(self.delay)?;
        let mut times = Vec::new();
        while times.iter().sum::<Duration>() < PROBE_DURATION {
            let sent = Instant::now();
            near.write_all(&[0])?;
            far.read_exact(&mut [0])?;
            far.write_all(&[0])?;
            near.read_exact(&mut [0])?;
            times.push(sent.elapsed());
        }

        times.sort_unstable();
        Ok(times[times.len() / 2])
    }
}

impl Drop for DelayProxy {
    /// Stops accepting. A connection lasts until one of its ends closes it.
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port));
    }
}

/// Returns both ends of a connection through a proxy.
fn delayed_pair(delay: Duration) -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let proxy = DelayProxy::start(listener.local_addr()?.port(), delay)?;
    let near = TcpStream::connect((Ipv4Addr::LOCALHOST, proxy.port))?;
    Ok((near, listener.accept()?.0))
}

fn relay(client: TcpStream, server_port: u16, one_way: Duration) -> io::Result<()> {
    let server = TcpStream::connect((Ipv4Addr::LOCALHOST, server_port))?;
    for (from, to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        to.set_nodelay(true)?;
        thread::spawn(move || {
            // An error means that one end is gone, which the shutdown tells the other.
            let _ = forward(&from, &to, one_way);
            let _ = to.shutdown(Shutdown::Write);
        });
    }
    Ok(())
}

/// Copies one direction of a connection until it closes.
fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) -> io::Result<()> {
    // By default, Linux may wake a thread 50 µs late.
    rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN))?;
    let time_until = |due: Instant| due.saturating_duration_since(Instant::now());
    let mut in_flight: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut buffer = vec![0; 1 << 16];

    loop {
        while let Some((due, chunk)) = in_flight.front()
            && time_until(*due).is_zero()
        {
            to.write_all(chunk)?;
            in_flight.pop_front();
        }
        if let Some((due, _)) = in_flight.front()
            && !becomes_readable(from, time_until(*due))?
        {
            continue;
        }

        let length = from.read(&mut buffer)?;
        if length == 0 {
            break;
        }
        in_flight.push_back((Instant::now() + delay, buffer[..length].to_vec()));
    }

    for (due, chunk) in in_flight {
        thread::sleep(time_until(due));
        to.write_all(&chunk)?;
    }
    Ok(())
}

/// Unlike a socket's read timeout, the timeout of `ppoll` is not rounded to the kernel's tick.
fn becomes_readable(socket: &TcpStream, timeout: Duration) -> io::Result<bool> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    let mut sockets = [PollFd::new(socket, PollFlags::IN)];
    Ok(retry_on_intr(|| poll(&mut sockets, Some(&timeout)))? > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_below_a_millisecond_is_not_rounded_down() {
        let delay = Duration::from_micros(900);
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = DelayProxy::start(server.local_addr().unwrap().port(), delay).unwrap();

        assert!(proxy.measure_round_trip().unwrap() >= delay);
    }

    #[test]
    fn chunks_arrive_in_order_and_their_delays_do_not_add_up() {
        let (mut near, mut far) = delayed_pair(Duration::from_secs(1)).unwrap();
        // One after another, these 128 chunks would take a minute.
        let sent: Vec<u8> = (0..128)
            .map(|n| vec![n; 1 << 16])
            .collect::<Vec<_>>()
            .concat();
        let copy = sent.clone();
        let started = Instant::now();

        thread::spawn(move || near.write_all(&copy).unwrap());
        let mut received = Vec::new();
        far.read_to_end(&mut received).unwrap();

        assert!(received == sent);
        assert!((0.5..30.0).contains(&started.elapsed().as_secs_f64()));
    }
}
