//! Finds the broker's addresses and connects to one. Names are looked up for every connection, so
//! the replica follows a broker whose address changes.

use std::net::{IpAddr, SocketAddr};

use dayfly_amqp::Refusal;
use dayfly_amqp::session::outbound_denied;
use dayfly_runtime::wasi::random;
use spin_sdk::wasip3::sockets::types::ErrorCode;
use spin_sdk::wit_bindgen::{StreamResult, StreamWriter};

use super::clock::timeout_ms;
use super::socket::{self, SocketReader};
use crate::dns::{self, DnsFamily};
use crate::location::known_addresses;
use crate::settings::BrokerAccess;

/// Timeout in milliseconds for each DNS query, for the TCP connection to each address, and for the
/// broker's first bytes.
pub const CONNECT_MS: u64 = 2_000;
/// Size of the read buffer for a DNS response.
const DNS_READ_BYTES: usize = 512;

/// Connects to the first of the broker's addresses that accepts.
///
/// # Errors
/// Fails with advice on the variable to change. The failure is permanent only if Spin denies every
/// address, or if the name cannot be resolved because no DNS server is configured or allowed.
pub async fn connect(
    host: &str,
    port: u16,
    access: &BrokerAccess,
) -> Result<(SocketReader, StreamWriter<u8>), Refusal> {
    let addresses = match known_addresses(host, port, &access.allowed) {
        Some(known) => known,
        None => {
            let found = resolve(host, access.dns_server).await?;
            found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()
        }
    };
    let (mut denied, mut unreachable) = (None, None);
    for address in addresses {
        let text = address.to_string();
        let error = match timeout_ms(CONNECT_MS, socket::connect(address)).await {
            Some(Ok(connected)) => return Ok(connected),
            Some(Err(ErrorCode::AccessDenied)) => {
                denied.get_or_insert_with(|| outbound_denied(address));
                continue;
            }
            Some(Err(ErrorCode::ConnectionRefused)) => Refusal::nothing_listens(&text),
            Some(Err(error)) => Refusal::Unreachable(format!("connecting to {text}: {error:?}")),
            None => Refusal::too_slow(&text, CONNECT_MS.into()),
        };
        unreachable.get_or_insert(error);
    }
    Err(unreachable.or(denied).unwrap_or_else(|| Refusal::Unreachable(unresolved(host, "it has no address"))))
}

async fn resolve(name: &str, server: Option<SocketAddr>) -> Result<Vec<IpAddr>, Refusal> {
    let server = server.ok_or_else(|| Refusal::Refused(unresolved(name, "Spin does not look up names for sockets")))?;
    let timed = async |family| {
        let silent = || Refusal::Unreachable(unresolved(name, &format!("the DNS server {server} did not respond")));
        timeout_ms(CONNECT_MS, query(name, family, server)).await.ok_or_else(silent)?
    };
    let ipv4 = timed(DnsFamily::Ipv4).await?;
    match timed(DnsFamily::Ipv6).await {
        Ok(ipv6) => Ok([ipv4, ipv6].concat()),
        Err(error) if ipv4.is_empty() => Err(error),
        // Some servers fail queries for IPv6 addresses.
        Err(_) => Ok(ipv4),
    }
}

async fn query(name: &str, family: DnsFamily, server: SocketAddr) -> Result<Vec<IpAddr>, Refusal> {
    let failed = |reason: &str| Refusal::Unreachable(unresolved(name, &format!("querying {server}: {reason}")));
    let id = random() as u16;
    let request = dns::query(id, name, family).map_err(|reason| Refusal::Refused(unresolved(name, &reason)))?;
    let (mut reader, mut writer) = socket::connect(server).await.map_err(|error| match error {
        ErrorCode::AccessDenied => Refusal::Refused(unresolved(name, &format!("Spin denied connecting to {server}"))),
        error => failed(&format!("{error:?}")),
    })?;
    // A failed write also ends the read below.
    writer.write_all(request).await;
    let mut received = Vec::new();
    loop {
        let (read, bytes) = reader.bytes.read(Vec::with_capacity(DNS_READ_BYTES)).await;
        received.extend(bytes);
        match (dns::addresses(id, &received), read) {
            (Some(found), _) => return found.map_err(|reason| failed(&reason)),
            (None, StreamResult::Complete(_)) => {}
            (None, StreamResult::Dropped | StreamResult::Cancelled) => return Err(failed("the connection was closed")),
        }
    }
}

fn unresolved(name: &str, reason: &str) -> String {
    format!(
        "the broker's host name {name} cannot be resolved ({reason}); set the variable `broker_address` to the \
         broker's IP:PORT, or use a fully qualified name and set `dns_address` to the IP:PORT of a DNS server"
    )
}
