//! TCP proxies that simulate network faults between a client and a broker: limited bandwidth, and
//! outages.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

/// The size of the copy buffer.
const PIECE_BYTES: usize = 16 << 10;

/// Starts a proxy to `to` on a free loopback port, and returns its address. Traffic from the server
/// is limited to `bytes_per_second` per connection. The proxy runs until the process exits.
pub fn throttle(to: SocketAddr, bytes_per_second: u64) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    throttle_on(listener, to, bytes_per_second);
    Ok(address)
}

/// Starts a throttling proxy to `to` on an existing listener.
pub fn throttle_on(listener: TcpListener, to: SocketAddr, bytes_per_second: u64) {
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = TcpStream::connect(to) else { continue };
            let (Ok(client_read), Ok(server_read)) = (client.try_clone(), server.try_clone()) else { continue };
            thread::spawn(move || forward(client_read, server, u64::MAX, &AtomicBool::new(false)));
            thread::spawn(move || forward(server_read, client, bytes_per_second, &AtomicBool::new(false)));
        }
    });
}

/// A TCP proxy that can simulate an outage. While it is cut, it closes all existing and new
/// connections.
#[derive(Debug)]
pub struct OutageProxy {
    address: SocketAddr,
    state: Arc<Mutex<OutageProxyState>>,
}

#[derive(Debug, Default)]
struct OutageProxyState {
    is_cut: bool,
    /// The client and server sockets of all proxied connections.
    open: Vec<TcpStream>,
    /// Shared by the connections that were opened since the last [`OutageProxy::silence`].
    is_silent: Arc<AtomicBool>,
}

impl OutageProxy {
    /// Starts a proxy to `server` on a free loopback port. It runs until the process exits.
    pub fn to(server: SocketAddr) -> Result<Self> {
        Self::at((Ipv4Addr::LOCALHOST, 0).into(), server)
    }

    /// Like [`Self::to`], but listens on `address`.
    pub fn at(address: SocketAddr, server: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind(address)?;
        let proxy = Self { address: listener.local_addr()?, state: Arc::default() };
        let state = Arc::clone(&proxy.state);
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
                if state.is_cut {
                    continue;
                }
                let Ok(server) = TcpStream::connect(server) else { continue };
                let (Ok(client_read), Ok(server_read)) = (client.try_clone(), server.try_clone()) else { continue };
                // Nagle's algorithm would add delays that a direct connection does not have.
                let _ = client.set_nodelay(true).and(server.set_nodelay(true));
                state.open.extend([client.try_clone(), server.try_clone()].into_iter().flatten());
                for (from, to) in [(client_read, server), (server_read, client)] {
                    let is_silent = Arc::clone(&state.is_silent);
                    thread::spawn(move || forward(from, to, u64::MAX, &is_silent));
                }
            }
        });
        Ok(proxy)
    }

    /// Returns the address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes all connections, and drops new ones until the proxy is restored.
    pub fn cut(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.is_cut = true;
        for stream in state.open.drain(..) {
            // The connection may already be closed.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Discards all further data of the open connections, without closing them. New ones work.
    pub fn silence(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut state.is_silent).store(true, Ordering::Relaxed);
    }

    /// Ends the outage, so that new connections are forwarded again.
    pub fn restore(&self) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).is_cut = false;
    }
}

/// Copies data at a limited rate until either socket closes, then shuts down both.
fn forward(mut from: TcpStream, mut to: TcpStream, bytes_per_second: u64, is_silent: &AtomicBool) {
    let mut piece = vec![0; PIECE_BYTES];
    let (began, mut passed) = (Instant::now(), 0_u64);
    while let Ok(count @ 1..) = from.read(&mut piece) {
        if !is_silent.load(Ordering::Relaxed) && to.write_all(&piece[..count]).is_err() {
            break;
        }
        passed += count as u64;
        let due = Duration::from_secs_f64(passed as f64 / bytes_per_second as f64);
        thread::sleep(due.saturating_sub(began.elapsed()));
    }
    // Either socket may already be closed.
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}
