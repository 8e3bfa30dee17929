//! A TCP proxy in front of the broker that can drop everything the broker sends.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::Result;
use dayfly_tests::application::broker_address;
use dayfly_tests::node::broker_url;

/// A proxy to the broker, which listens on loopback until the process exits.
pub struct BrokerProxy {
    /// The broker's URL with the proxy's address.
    pub url: String,
    /// The proxy's address.
    pub address: SocketAddr,
    is_muted: Arc<AtomicBool>,
}

impl BrokerProxy {
    /// Starts a proxy to the tests' broker.
    pub fn start() -> Result<Self> {
        let url = broker_url()?;
        let broker = broker_address(&url)?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let proxy = Self { url: url.replace(&broker, &address.to_string()), address, is_muted: Arc::default() };
        let is_muted = Arc::clone(&proxy.is_muted);
        thread::spawn(move || -> io::Result<()> {
            for client in listener.incoming() {
                let (client, server) = (client?, TcpStream::connect(&broker)?);
                let (requests, upstream, is_muted) = (client.try_clone()?, server.try_clone()?, Arc::clone(&is_muted));
                thread::spawn(move || forward(requests, upstream, &AtomicBool::new(false)));
                thread::spawn(move || forward(server, client, &is_muted));
            }
            Ok(())
        });
        Ok(proxy)
    }

    /// Starts dropping the broker's traffic. Publishes still reach the broker, but no confirmation
    /// or delivery comes back.
    pub fn mute(&self) {
        self.is_muted.store(true, Ordering::SeqCst);
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, is_muted: &AtomicBool) -> io::Result<()> {
    let mut buffer = [0; 16 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if !is_muted.load(Ordering::SeqCst) {
            to.write_all(&buffer[..count])?;
        }
    }
    to.shutdown(Shutdown::Both)
}
