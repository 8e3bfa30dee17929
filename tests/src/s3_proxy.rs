//! An HTTP proxy on loopback that records the requests to an S3 server, and injects faults.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use anyhow::Result;

/// A fault to inject into one request.
#[derive(Clone, Copy, Debug)]
pub enum S3Fault {
    /// The proxy responds with this HTTP status and S3 error code.
    Status(u16, &'static str),
    /// The proxy closes the socket with the request unread, which resets the connection.
    Reset,
    /// The store handles the request, but its response is lost.
    LostResponse,
    /// The response ends in the middle of its body.
    Truncated,
    /// The proxy never responds, so the client times out.
    Hang,
    /// The proxy delays the request by this duration before forwarding it.
    Delay(Duration),
}

#[derive(Default)]
struct ProxyState {
    /// Queued faults, each paired with the request-line prefix that it applies to.
    faults: VecDeque<(&'static str, S3Fault)>,
    latency: Duration,
    snapshot_bytes_max: Option<usize>,
    requests: Vec<String>,
}

fn lock(state: &Mutex<ProxyState>) -> MutexGuard<'_, ProxyState> {
    state.lock().expect("no thread panicked")
}

/// A running proxy. Its threads run until the test binary exits.
pub struct S3FaultProxy {
    /// The URL for `AWS_ENDPOINT_URL_S3`.
    pub endpoint: String,
    state: Arc<Mutex<ProxyState>>,
}

impl S3FaultProxy {
    /// Starts a proxy that forwards to `store`, given as `host:port`.
    pub fn start(store: &str) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let proxy = Self { endpoint: format!("http://{}", listener.local_addr()?), state: Arc::default() };
        let (store, state) = (store.to_owned(), Arc::clone(&proxy.state));
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (store, state) = (store.clone(), Arc::clone(&state));
                thread::spawn(move || serve(client, &store, &state));
            }
        });
        Ok(proxy)
    }

    /// Queues `faults` for the next requests that start with `method`, one fault per request. An
    /// empty `method` matches every request, and a name such as `PUT head` only that one.
    pub fn inject(&self, method: &'static str, faults: impl IntoIterator<Item = S3Fault>) {
        lock(&self.state).faults.extend(faults.into_iter().map(|fault| (method, fault)));
    }

    /// Adds `latency` to every request, half of it in each direction.
    pub fn set_latency(&self, latency: Duration) {
        lock(&self.state).latency = latency;
    }

    /// Drops the uploads of snapshots that are larger than `bytes`, as if they had timed out.
    pub fn limit_snapshots(&self, bytes: usize) {
        lock(&self.state).snapshot_bytes_max = Some(bytes);
    }

    /// Returns the requests since the last call, each as its method and the last part of its path.
    pub fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.state).requests)
    }

    /// Removes the faults that have not been injected yet, and returns their number.
    pub fn clear(&self) -> usize {
        lock(&self.state).faults.drain(..).count()
    }
}

/// Handles one request and closes the connection.
fn serve(mut client: TcpStream, store: &str, state: &Mutex<ProxyState>) -> io::Result<()> {
    let mut start = [0; 512];
    client.peek(&mut start)?;
    let start = String::from_utf8_lossy(&start);
    let [method, target, ..] = start.splitn(3, ' ').collect::<Vec<_>>()[..] else { return Ok(()) };
    let name = format!("{method} {}", target.rsplit('/').next().unwrap_or_default());
    let next = lock(state).faults.pop_front_if(|(prefix, _)| start.starts_with(*prefix) || name == *prefix);
    let bytes_max = lock(state).snapshot_bytes_max.filter(|_| name.starts_with("PUT snapshot-"));
    lock(state).requests.push(name);
    match next.map(|(_, fault)| fault) {
        None => {
            let (request, one_way) = (read_request(&client)?, lock(state).latency / 2);
            if bytes_max.is_some_and(|max| request.len() > max) {
                return Ok(());
            }
            thread::sleep(one_way);
            let response = forward(&request, store)?;
            thread::sleep(one_way);
            relay(response, client)
        }
        Some(S3Fault::Reset) => Ok(()),
        Some(S3Fault::LostResponse) => forward(&read_request(&client)?, store).map(drop),
        Some(S3Fault::Hang) => io::copy(&mut client, &mut io::sink()).map(drop),
        Some(S3Fault::Delay(delay)) => {
            let request = read_request(&client)?;
            thread::sleep(delay);
            relay(forward(&request, store)?, client)
        }
        Some(S3Fault::Truncated) => {
            read_request(&client)?;
            client.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n<List")
        }
        Some(S3Fault::Status(status, code)) => {
            read_request(&client)?;
            let body = format!("<Error><Code>{code}</Code><Message>injected</Message></Error>");
            let head = format!("HTTP/1.1 {status} Injected\r\nconnection: close\r\ncontent-length: {}", body.len());
            client.write_all(format!("{head}\r\n\r\n{body}").as_bytes())
        }
    }
}

/// Reads a request, and adds a header that makes the store close the connection after responding.
fn read_request(client: &TcpStream) -> io::Result<Vec<u8>> {
    let (mut reader, mut request, mut body_bytes) = (BufReader::new(client), Vec::new(), 0);
    for line in reader.by_ref().lines() {
        let line = line?;
        if line.is_empty() {
            break;
        }
        if let Some(length) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            body_bytes = length.trim().parse().map_err(io::Error::other)?;
        }
        if !line.to_ascii_lowercase().starts_with("connection:") {
            write!(request, "{line}\r\n")?;
        }
    }
    request.extend(b"connection: close\r\n\r\n");
    reader.take(body_bytes).read_to_end(&mut request)?;
    Ok(request)
}

/// Sends a request to the store, and returns the connection once the response has begun.
fn forward(request: &[u8], store: &str) -> io::Result<TcpStream> {
    let mut store = TcpStream::connect(store)?;
    // A store may reject a request without reading its body, which fails this write.
    let _ = store.write_all(request);
    store.peek(&mut [0])?;
    Ok(store)
}

/// Passes a response on as it arrives. The end of the connection does not mark its end, because
/// SeaweedFS sometimes leaves one open despite `connection: close`.
fn relay(mut store: TcpStream, mut client: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    io::copy(&mut store, &mut client).map(drop)
}

#[cfg(test)]
mod tests {
    use dayfly_test_support::poll::TIMEOUT;

    use super::*;

    #[test]
    fn response_arrives_although_the_store_keeps_the_connection_open() -> Result<()> {
        const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nhead";
        let store = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let proxy = S3FaultProxy::start(&store.local_addr()?.to_string())?;
        let mut client = TcpStream::connect(proxy.endpoint.trim_start_matches("http://"))?;
        client.write_all(b"GET /state/head HTTP/1.1\r\n\r\n")?;
        let (mut open, _) = store.accept()?;
        read_request(&open)?;
        open.write_all(RESPONSE)?;

        let mut received = [0; RESPONSE.len()];
        client.set_read_timeout(Some(TIMEOUT))?;
        client.read_exact(&mut received)?;
        assert_eq!(received, RESPONSE);
        Ok(())
    }
}
