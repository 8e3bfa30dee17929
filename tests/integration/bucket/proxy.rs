//! An HTTP proxy on loopback that injects faults between a replica and Garage.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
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

/// Queued faults, each paired with the request-line prefix that it applies to.
type FaultQueue = Arc<Mutex<VecDeque<(&'static str, S3Fault)>>>;

/// A running proxy. Its threads run until the test binary exits.
pub struct S3FaultProxy {
    /// The URL for `AWS_ENDPOINT_URL_S3`.
    pub endpoint: String,
    script: FaultQueue,
}

impl S3FaultProxy {
    /// Starts a proxy that forwards to `store`, given as `host:port`.
    pub fn start(store: &str) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let proxy = Self { endpoint: format!("http://{}", listener.local_addr()?), script: FaultQueue::default() };
        let (store, script) = (store.to_owned(), Arc::clone(&proxy.script));
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (store, script) = (store.clone(), Arc::clone(&script));
                thread::spawn(move || serve(client, &store, &script));
            }
        });
        Ok(proxy)
    }

    /// Queues `faults` for the next requests that start with `method`, one fault per request. An
    /// empty `method` matches every request.
    pub fn inject(&self, method: &'static str, faults: impl IntoIterator<Item = S3Fault>) {
        self.script.lock().expect("no thread panicked").extend(faults.into_iter().map(|fault| (method, fault)));
    }

    /// Removes the faults that have not been injected yet, and returns their number.
    pub fn clear(&self) -> usize {
        self.script.lock().expect("no thread panicked").drain(..).count()
    }
}

/// Handles one request and closes the connection.
fn serve(mut client: TcpStream, store: &str, script: &FaultQueue) -> io::Result<()> {
    let mut start = [0; 16];
    client.peek(&mut start)?;
    let next =
        script.lock().expect("no thread panicked").pop_front_if(|(method, _)| start.starts_with(method.as_bytes()));
    let response = match next.map(|(_, fault)| fault) {
        None => forward(&read_request(&client)?, store)?,
        Some(S3Fault::Reset) => return Ok(()),
        Some(S3Fault::LostResponse) => return forward(&read_request(&client)?, store).map(drop),
        Some(S3Fault::Hang) => return io::copy(&mut client, &mut io::sink()).map(drop),
        Some(S3Fault::Delay(delay)) => {
            let request = read_request(&client)?;
            thread::sleep(delay);
            forward(&request, store)?
        }
        Some(S3Fault::Truncated) => {
            read_request(&client)?;
            b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n<List".to_vec()
        }
        Some(S3Fault::Status(status, code)) => {
            read_request(&client)?;
            let body = format!("<Error><Code>{code}</Code><Message>injected</Message></Error>");
            format!("HTTP/1.1 {status} Injected\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
                .into()
        }
    };
    client.write_all(&response)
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
        write!(request, "{line}\r\n")?;
    }
    request.extend(b"connection: close\r\n\r\n");
    reader.take(body_bytes).read_to_end(&mut request)?;
    Ok(request)
}

fn forward(request: &[u8], store: &str) -> io::Result<Vec<u8>> {
    let (mut store, mut response) = (TcpStream::connect(store)?, Vec::new());
    store.write_all(request)?;
    store.read_to_end(&mut response)?;
    Ok(response)
}
