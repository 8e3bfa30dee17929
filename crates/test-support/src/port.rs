//! Allocates ports for test servers that cannot bind to port 0.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// A range below the ephemeral ports. An ephemeral port could be taken by an outgoing connection
/// before the server binds it, even by a readiness probe that then connects to itself.
const PORTS: Range<u64> = 10_000..30_000;
const TRIES: usize = 100;

/// Returns a free loopback TCP port. No other call, in any process, returns the same port while
/// this process lives.
///
/// The UDP port with the same number stays bound as a lock. Otherwise two tests could pick one port
/// before either server listens, and both would connect to the same server.
///
/// # Errors
/// Fails if every port that was tried is in use.
pub fn free_port() -> io::Result<u16> {
    let random = || PORTS.start + RandomState::new().build_hasher().finish() % (PORTS.end - PORTS.start);
    // The cast cannot truncate, because `PORTS` lies within the `u16` range.
    let mut tried = (0..TRIES).map(|_| random() as u16);
    tried.find(|port| reserve(*port).is_ok()).ok_or_else(|| io::ErrorKind::AddrInUse.into())
}

fn reserve(port: u16) -> io::Result<()> {
    let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
    std::mem::forget(lock);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_stays_reserved_before_server_binds() {
        let port = free_port().unwrap();
        assert_eq!(reserve(port).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the server can have it");
    }
}
