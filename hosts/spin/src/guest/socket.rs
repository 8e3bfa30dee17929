//! Opens TCP connections over WASI sockets, as a pair of byte streams.

use std::net::{IpAddr, SocketAddr};

use spin_sdk::wasip3::sockets::types::{
    ErrorCode, IpAddressFamily, IpSocketAddress, Ipv4SocketAddress, Ipv6SocketAddress, TcpSocket,
};
use spin_sdk::wasip3::wit_stream;
use spin_sdk::wit_bindgen::{FutureReader, StreamReader, StreamWriter};

/// The read half of a connection, which also keeps the socket open.
pub struct SocketReader {
    pub bytes: StreamReader<u8>,
    /// Whether a read has reached the end of `bytes`.
    pub has_ended: bool,
    _ended: FutureReader<Result<(), ErrorCode>>,
    _sent: FutureReader<Result<(), ErrorCode>>,
    socket: TcpSocket,
}

impl SocketReader {
    pub fn local_address(&self) -> Option<IpAddr> {
        Some(match self.socket.get_local_address().ok()? {
            IpSocketAddress::Ipv4(it) => <[u8; 4]>::from(it.address).into(),
            IpSocketAddress::Ipv6(it) => <[u16; 8]>::from(it.address).into(),
        })
    }
}

/// Connects to `address`, and returns the two halves of the connection.
pub async fn connect(address: SocketAddr) -> Result<(SocketReader, StreamWriter<u8>), ErrorCode> {
    let port = address.port();
    let (family, address) = match address.ip() {
        IpAddr::V4(v4) => {
            let [a, b, c, d] = v4.octets();
            (IpAddressFamily::Ipv4, IpSocketAddress::Ipv4(Ipv4SocketAddress { port, address: (a, b, c, d) }))
        }
        IpAddr::V6(v6) => {
            let [a, b, c, d, e, f, g, h] = v6.segments();
            let address = (a, b, c, d, e, f, g, h);
            (
                IpAddressFamily::Ipv6,
                IpSocketAddress::Ipv6(Ipv6SocketAddress { port, flow_info: 0, address, scope_id: 0 }),
            )
        }
    };
    let socket = TcpSocket::create(family)?;
    // TCP keepalive ends a pending read if the broker disappears, so that the event loop cannot
    // keep the instance alive. If the platform lacks it, AMQP heartbeats detect the failure.
    let _ = keep_alive(&socket);
    socket.connect(address).await?;
    let (writer, outgoing) = wit_stream::new();
    let sent = socket.send(outgoing);
    let (bytes, ended) = socket.receive();
    Ok((SocketReader { bytes, has_ended: false, _ended: ended, _sent: sent, socket }, writer))
}

fn keep_alive(socket: &TcpSocket) -> Result<(), ErrorCode> {
    const SECOND_NS: u64 = 1_000_000_000;
    socket.set_keep_alive_idle_time(20 * SECOND_NS)?;
    socket.set_keep_alive_interval(5 * SECOND_NS)?;
    socket.set_keep_alive_count(3)?;
    socket.set_keep_alive_enabled(true)
}
