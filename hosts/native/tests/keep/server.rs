//! Serves an axum router on a free loopback port until the server is dropped.

use std::net::SocketAddr;

use axum::Router;
use tokio::runtime::Runtime;

pub struct LoopbackServer {
    address: SocketAddr,
    /// The runtime that serves the connections. Dropping it waits until the port is closed.
    _runtime: Runtime,
}

impl LoopbackServer {
    pub fn start(router: Router) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.expect("the runtime starts");
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        runtime.spawn(async move {
            let service = |stream| {
                let service = hyper_util::service::TowerToHyperService::new(router.clone());
                let connection = hyper::server::conn::http1::Builder::new();
                connection.serve_connection(hyper_util::rt::TokioIo::new(stream), service)
            };
            while let Ok((stream, _)) = listener.accept().await {
                // Connection errors are ignored, since clients may disconnect at any time.
                tokio::spawn(service(stream));
            }
        });
        Self { address, _runtime: runtime }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}
