//! Ports for servers that cannot be told to take any.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// Below those that the system gives to outgoing connections. One of these might be taken before the server listens: by anybody's
/// connection, or even by that of whoever looks whether the server listens, which then talks to itself.
const PORTS: Range<u64> = 10_000..30_000;
const TRIES: usize = 100;

/// A TCP port of loopback that is free now, and that no other call gives while this process lives, in whichever process.
///
/// Two tests that drew the same port before either server listened would both talk to one of the servers. So the UDP port of the same
/// number stays bound, as a lock.
///
/// # Errors
/// All that were tried are taken.
pub fn free_port() -> io::Result<u16> {
    let random = || PORTS.start + RandomState::new().build_hasher().finish() % (PORTS.end - PORTS.start);
    // The cast holds: all of them are ports.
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
    fn a_port_is_given_once_though_nobody_listens_on_it_yet() {
        let port = free_port().unwrap();
        assert_eq!(reserve(port).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the server can have it");
    }
}
