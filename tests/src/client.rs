//! A minimal HTTP/1.1 client that sends requests verbatim, even malformed ones. It shares no code
//! with the server under test.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Cursor, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::stream::{StreamedBody, StreamingClient};
use dayfly_test_support::poll::TIMEOUT;

/// The maximum length of a response's status line, header line or chunk header.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// The maximum size of a response body.
const BODY_BYTES_MAX: usize = 64 << 20;

/// A blocking HTTP client for one server, with at most one open connection.
#[derive(Debug)]
pub struct RawHttpClient {
    address: String,
    prefix: String,
    timeout: Duration,
    connection: Option<BufReader<TcpStream>>,
}

impl RawHttpClient {
    /// Creates a client for `http://HOST:PORT`. A path in the URL is prepended to every request
    /// path. The client connects on the first request.
    pub fn new(url: &str) -> Result<Self> {
        let rest = url.strip_prefix("http://").with_context(|| format!("{url:?} does not begin with http://"))?;
        let (address, prefix) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
        ensure!(!address.is_empty(), "{url:?} names no host");
        let prefix = prefix.trim_end_matches('/').to_owned();
        Ok(Self { address: address.to_owned(), prefix, timeout: TIMEOUT, connection: None })
    }

    /// Sets the timeout for each socket read and write.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends a scenario's request over a new connection and returns the response.
    pub fn request(&mut self, request: &TestRequest) -> Result<TestResponse> {
        let mut target = request.path.clone();
        if !request.query.is_empty() {
            target = format!("{target}?{}", request.query);
        }
        let headers: Vec<_> =
            request.headers.iter().map(|(name, value)| (name.clone(), value.clone().into_bytes())).collect();
        self.send(&request.method, &target, &headers, &request.body)
    }

    /// Sends a request over a new connection and returns the response.
    pub fn send(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(String, Vec<u8>)],
        body: &[u8],
    ) -> Result<TestResponse> {
        self.connection = None;
        self.exchange(method, target, headers, body)
    }

    /// Sends a GET request, reusing the open connection if there is one. If that connection fails,
    /// the request is sent again on a new one.
    pub fn get(&mut self, target: &str) -> Result<TestResponse> {
        if self.connection.is_some()
            && let Ok(response) = self.exchange("GET", target, &[], b"")
        {
            return Ok(response);
        }
        self.send("GET", target, &[], b"")
    }

    /// Sends a POST request once, reusing the open connection if there is one.
    pub fn post(&mut self, target: &str, body: &[u8]) -> Result<TestResponse> {
        self.exchange("POST", target, &[], body)
    }

    fn exchange(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(String, Vec<u8>)],
        body: &[u8],
    ) -> Result<TestResponse> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BufReader::new(self.connect()?),
        };
        // A server may reject a large body without reading it, so read the response even if the
        // write fails.
        let sent = connection.get_mut().write_all(&self.encode(method, target, headers, body));
        match read_head(&mut connection).and_then(|head| read_body(&mut connection, head, method == "HEAD")) {
            Ok((response, keep_alive)) => {
                self.connection = (keep_alive && sent.is_ok()).then_some(connection);
                Ok(response)
            }
            Err(error) => sent.context("sending").and(Err(error)),
        }
    }

    fn encode(&self, method: &str, target: &str, headers: &[(String, impl AsRef<[u8]>)], body: &[u8]) -> Vec<u8> {
        let mut head = format!("{method} {}{target} HTTP/1.1\r\nhost: {}\r\n", self.prefix, self.address).into_bytes();
        for (name, value) in headers {
            head.extend_from_slice(name.as_bytes());
            head.extend_from_slice(b": ");
            head.extend_from_slice(value.as_ref());
            head.extend_from_slice(b"\r\n");
        }
        if !body.is_empty() || matches!(method, "POST" | "PUT" | "PATCH") {
            head.extend_from_slice(format!("content-length: {}\r\n", body.len()).as_bytes());
        }
        head.extend_from_slice(b"\r\n");
        head.extend_from_slice(body);
        head
    }

    fn connect(&self) -> Result<TcpStream> {
        let stream =
            TcpStream::connect(&self.address).with_context(|| format!("cannot connect to {}", self.address))?;
        stream.set_read_timeout(Some(self.timeout))?;
        stream.set_write_timeout(Some(self.timeout))?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

impl StreamingClient for RawHttpClient {
    fn open(&mut self, request: &TestRequest) -> Result<(TestResponse, StreamedBody)> {
        let mut connection = BufReader::new(self.connect()?);
        let bytes = self.encode(&request.method, &request.target(), &request.headers, &request.body);
        connection.get_mut().write_all(&bytes)?;
        let head = read_head(&mut connection)?;
        if head.status == 200 && head.header("transfer-encoding") == Some("chunked") {
            let body = ChunkedBody { connection, chunk: VecDeque::new(), has_ended: false };
            return Ok((head, Box::new(BufReader::new(body))));
        }
        Ok(split_body(read_body(&mut connection, head, request.method == "HEAD")?.0))
    }
}

/// Converts a complete response to the result of [`StreamingClient::open`].
pub fn split_body(mut response: TestResponse) -> (TestResponse, StreamedBody) {
    let body = std::mem::take(&mut response.body);
    (response, Box::new(Cursor::new(body)))
}

/// Decodes a chunked body as it arrives.
struct ChunkedBody {
    connection: BufReader<TcpStream>,
    chunk: VecDeque<u8>,
    has_ended: bool,
}

impl Read for ChunkedBody {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && !self.has_ended {
            let mut chunk = Vec::new();
            self.has_ended = read_chunk(&mut self.connection, &mut chunk).map_err(io::Error::other)? == 0;
            self.chunk = chunk.into();
        }
        self.chunk.read(buffer)
    }
}

/// Reads the status line and headers of a response.
fn read_head(connection: &mut BufReader<TcpStream>) -> Result<TestResponse> {
    let status_line = read_line(connection)?;
    let mut parts = status_line.splitn(3, ' ');
    ensure!(parts.next() == Some("HTTP/1.1"), "no HTTP/1.1: {status_line:?}");
    let status: u16 = parts.next().and_then(|text| text.parse().ok()).context("no status")?;
    let mut headers = Vec::new();
    loop {
        let line = read_line(connection)?;
        if line.is_empty() {
            break;
        }
        let (name, value) = line.split_once(':').with_context(|| format!("no header: {line:?}"))?;
        headers.push((name.to_owned(), value.trim().to_owned()));
    }
    Ok(TestResponse { status, headers, body: Vec::new() })
}

/// Adds the body to `response`. Also returns whether the connection can be reused.
fn read_body(
    connection: &mut BufReader<TcpStream>,
    mut response: TestResponse,
    head_only: bool,
) -> Result<(TestResponse, bool)> {
    if head_only || matches!(response.status, 204 | 304) {
        let keep_alive = response.header("connection") != Some("close");
        return Ok((response, keep_alive));
    }
    if response.header("transfer-encoding") == Some("chunked") {
        while read_chunk(connection, &mut response.body)? > 0 {}
    } else if let Some(length) = response.header("content-length") {
        let length: usize = length.parse().context("no length")?;
        ensure!(length <= BODY_BYTES_MAX, "a body of more than {BODY_BYTES_MAX} bytes");
        response.body = vec![0; length];
        connection.read_exact(&mut response.body).context("the body is cut off")?;
    } else {
        connection.read_to_end(&mut response.body)?;
        return Ok((response, false));
    }
    let keep_alive = response.header("connection") != Some("close");
    Ok((response, keep_alive))
}

/// Appends the next chunk to `body`. Returns its size, which is 0 for the last chunk.
fn read_chunk(connection: &mut BufReader<TcpStream>, body: &mut Vec<u8>) -> Result<usize> {
    let size = read_line(connection)?;
    let size = usize::from_str_radix(size.trim(), 16).with_context(|| format!("no chunk: {size:?}"))?;
    ensure!(body.len() + size <= BODY_BYTES_MAX, "a body of more than {BODY_BYTES_MAX} bytes");
    let begin = body.len();
    body.resize(begin + size, 0);
    connection.read_exact(&mut body[begin..])?;
    ensure!(read_line(connection)?.is_empty(), "a chunk is not terminated");
    Ok(size)
}

fn read_line(connection: &mut BufReader<TcpStream>) -> Result<String> {
    let mut line = Vec::new();
    connection.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).context("no response")?;
    if line.pop() != Some(b'\n') {
        bail!("the connection closed in the middle of a response");
    }
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    String::from_utf8(line).context("the response head is not UTF-8")
}
