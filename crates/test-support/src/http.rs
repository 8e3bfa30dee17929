//! A minimal blocking HTTP/1.1 client, with which tests control the exact bytes sent.

#![allow(missing_docs, reason = "the names are those of HTTP")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use serde_json::Value;

/// A parsed HTTP response. Header names are in lower case.
#[derive(Debug)]
pub struct RawHttpResponse {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl RawHttpResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body as JSON, returning `null` if it is invalid.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Returns the API error code in the body, or an empty string.
    pub fn code(&self) -> String {
        self.json()["error"]["code"].as_str().unwrap_or_default().to_owned()
    }
}

/// A TCP connection to the server under test.
pub struct RawHttpConnection {
    pub stream: TcpStream,
}

impl RawHttpConnection {
    pub fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("the server is listening");
        stream.set_read_timeout(Some(crate::poll::TIMEOUT)).expect("it can be set");
        Self { stream }
    }

    /// Sends one request on a new connection and returns the response.
    pub fn request(address: SocketAddr, method: &str, path: &str, body: Option<&Value>) -> RawHttpResponse {
        let body = body.map(Value::to_string);
        let described =
            body.iter().map(|body| format!("content-type: application/json\r\ncontent-length: {}\r\n", body.len()));
        let head = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n");
        let mut connection = Self::open(address);
        let whole = head + &described.collect::<String>() + "\r\n" + &body.unwrap_or_default();
        connection.write(whole.as_bytes());
        connection.read_response()
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the request can be written");
    }

    /// Reads one response, skipping `100 Continue`. The body is read only if it has a
    /// `Content-Length`.
    pub fn read_response(&mut self) -> RawHttpResponse {
        self.stream.set_read_timeout(Some(crate::poll::TIMEOUT)).expect("it can be set");
        let mut reader = BufReader::new(&mut self.stream);
        let mut line = String::new();
        loop {
            line.clear();
            reader.read_line(&mut line).expect("the server responds");
            let status: u16 = line.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
            let mut headers = Vec::new();
            loop {
                line.clear();
                reader.read_line(&mut line).expect("the server responds");
                let Some((name, value)) = line.trim_end().split_once(": ") else { break };
                headers.push((name.to_ascii_lowercase(), value.to_owned()));
            }
            if status == 100 {
                continue;
            }
            let mut response = RawHttpResponse { status, headers, body: Vec::new() };
            let length = response.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
            response.body.resize(length, 0);
            reader.read_exact(&mut response.body).expect("the body is as long as it says");
            return response;
        }
    }
}
