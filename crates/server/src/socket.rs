//! A client socket with a write timeout, which can delegate small responses to a
//! [`ResponseSender`].

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::{Sleep, sleep};

use super::sender::{ResponseSender, SharedWriteHalf};

/// How long a write may stall, because the client is not reading, before the connection fails.
const WRITE_MAX: Duration = Duration::from_secs(15);
/// The maximum size of a response that is copied for the sender thread. It is small because each
/// connection retains its buffer.
const DEFERRED_BYTES_MAX: usize = 1024;

pub struct Socket {
    incoming: OwnedReadHalf,
    outgoing: Arc<SharedWriteHalf>,
    sender: Option<ResponseSender>,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    pub fn new(stream: TcpStream, sender: Option<ResponseSender>) -> Self {
        let (incoming, outgoing) = stream.into_split();
        Self { incoming, outgoing: Arc::new(SharedWriteHalf::new(outgoing)), sender, stalled: None }
    }

    pub fn outgoing(&self) -> Arc<SharedWriteHalf> {
        Arc::clone(&self.outgoing)
    }

    /// Forwards the result of a write poll, or fails the write if it has been pending for
    /// `WRITE_MAX`.
    fn within_limit<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.stalled = None;
            return poll;
        }
        let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(WRITE_MAX)));
        ready!(stalled.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.incoming).poll_read(cx, buf)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let sender = self.sender.as_ref().filter(|_| buf.len() <= DEFERRED_BYTES_MAX);
        let poll = self.outgoing.poll_write(cx, buf, sender);
        self.within_limit(cx, poll)
    }

    /// Concatenates small slices, since copying a short head and body is cheaper than a vectored
    /// write.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if slices.iter().map(|slice| slice.len()).sum::<usize>() > DEFERRED_BYTES_MAX {
            let poll = self.outgoing.poll_write_vectored(cx, slices);
            return self.within_limit(cx, poll);
        }
        let (mut joined, mut length) = ([0; DEFERRED_BYTES_MAX], 0);
        for slice in slices {
            joined[length..][..slice.len()].copy_from_slice(slice);
            length += slice.len();
        }
        self.poll_write(cx, &joined[..length])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Flushes only if the background thread that sends responses could not write everything. hyper
    /// calls this on every wakeup, so flushing unconditionally would write all responses here and
    /// leave that thread unused.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.outgoing.is_stuck() {
            return Poll::Ready(Ok(()));
        }
        let poll = self.outgoing.poll_flush(cx);
        self.within_limit(cx, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = self.outgoing.poll_shutdown(cx);
        self.within_limit(cx, poll)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::io::{Read, Write};

    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper::{Request, Response};
    use hyper_util::rt::TokioIo;
    use tokio::net::TcpListener;
    use tokio::task::spawn_blocking;

    use super::*;
    use crate::ServerBody;

    async fn pair() -> (std::net::TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.set_read_timeout(Some(WRITE_MAX)).unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    /// Serves a connection that responds to each request with its path in angle brackets.
    fn echo(stream: TcpStream, sender: &ResponseSender) {
        let io = TokioIo::new(Socket::new(stream, Some(sender.clone())));
        let handler = async |request: Request<_>| {
            Ok::<_, Infallible>(Response::new(ServerBody::from(format!("<{}>", request.uri().path()))))
        };
        tokio::spawn(http1::Builder::new().writev(false).serve_connection(io, service_fn(handler)));
    }

    fn read_until(client: &mut std::net::TcpStream, end: &str) -> String {
        let (mut read, mut buffer) = (String::new(), [0; 4096]);
        while !read.ends_with(end) {
            let count = client.read(&mut buffer).unwrap();
            assert!(count > 0, "closed before {end}");
            read.push_str(str::from_utf8(&buffer[..count]).unwrap());
        }
        read
    }

    #[tokio::test]
    async fn response_to_full_socket_is_sent_later() {
        for connection in ["keep-alive", "close"] {
            let (mut client, stream) = pair().await;
            // Fill the socket repeatedly, because the kernel may grow its buffers.
            while tokio::time::timeout(Duration::from_millis(300), stream.writable()).await.is_ok() {
                while stream.try_write(&[b' '; 4096]).is_ok() {}
            }
            echo(stream, &ResponseSender::start(true).unwrap());
            write!(client, "GET /last HTTP/1.1\r\nconnection: {connection}\r\n\r\n").unwrap();
            sleep(Duration::from_millis(200)).await;
            let read = spawn_blocking(move || read_until(&mut client, "</last>")).await.unwrap();
            assert!(read.trim_start().starts_with("HTTP/1.1 200 OK"), "{connection}");
        }
    }

    #[tokio::test]
    async fn mixed_size_responses_arrive_intact_and_in_order() {
        let sender = ResponseSender::start(true).unwrap();
        let padding = |number| if number % 3 == 0 { DEFERRED_BYTES_MAX } else { 0 };
        let paths: Vec<String> = (0..11).map(|number| format!("/{number}{}", "x".repeat(padding(number)))).collect();
        let requests: String = paths.iter().map(|path| format!("GET {path} HTTP/1.1\r\n\r\n")).collect();
        let mut pairs = Vec::new();
        for _ in 0..64 {
            pairs.push(pair().await);
        }
        // Serve all clients at once, so that enough responses are ready together to be passed to
        // the sender thread instead of being written directly.
        let mut clients = Vec::new();
        for (mut client, stream) in pairs {
            client.write_all(requests.as_bytes()).unwrap();
            echo(stream, &sender);
            clients.push(client);
        }
        for mut client in clients {
            let read = spawn_blocking(move || read_until(&mut client, "</10>")).await.unwrap();
            let echoed: Vec<&str> = read.split(['<', '>']).skip(1).step_by(2).collect();
            assert_eq!(echoed, paths);
        }
    }
}
