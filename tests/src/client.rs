//! A minimal HTTP/1.1 client that sends requests verbatim, even malformed ones. It shares no code
//! with the server under test.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use dayfly_conformance::http::{TestRequest, TestResponse};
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
        let mut head = format!("{method} {}{target} HTTP/1.1\r\nhost: {}\r\n", self.prefix, self.address).into_bytes();
        for (name, value) in headers {
            head.extend_from_slice(name.as_bytes());
            head.extend_from_slice(b": ");
            head.extend_from_slice(value);
            head.extend_from_slice(b"\r\n");
        }
        if !body.is_empty() || matches!(method, "POST" | "PUT" | "PATCH") {
            head.extend_from_slice(format!("content-length: {}\r\n", body.len()).as_bytes());
        }
        head.extend_from_slice(b"\r\n");
        head.extend_from_slice(body);
        // A server may reject a large body without reading it, so read the response even if the
        // write fails.
        let sent = connection.get_mut().write_all(&head);
        match read_response(&mut connection, method == "HEAD") {
            Ok((response, keep_alive)) => {
                self.connection = (keep_alive && sent.is_ok()).then_some(connection);
                Ok(response)
            }
            Err(error) => sent.context("sending").and(Err(error)),
        }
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

/// Reads a response. Also returns whether the connection can be reused.
fn read_response(connection: &mut BufReader<TcpStream>, head_only: bool) -> Result<(TestResponse, bool)> {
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
    let mut response = TestResponse { status, headers, body: Vec::new() };
    if head_only || status == 204 || status == 304 {
        let keep_alive = response.header("connection") != Some("close");
        return Ok((response, keep_alive));
    }
    if response.header("transfer-encoding") == Some("chunked") {
        loop {
            let size = read_line(connection)?;
            let size = usize::from_str_radix(size.trim(), 16).with_context(|| format!("no chunk: {size:?}"))?;
            ensure!(response.body.len() + size <= BODY_BYTES_MAX, "a body of more than {BODY_BYTES_MAX} bytes");
            let begin = response.body.len();
            response.body.resize(begin + size, 0);
            connection.read_exact(&mut response.body[begin..])?;
            ensure!(read_line(connection)?.is_empty(), "a chunk is not terminated");
            if size == 0 {
                break;
            }
        }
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
