//! Tower middleware that records when a response has been delivered to Lambda. The Lambda extension
//! waits for this before it starts the work that follows a response.

use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use lambda_runtime::tower::{Layer, Service};
use lambda_runtime::{Error, LambdaInvocation};

use crate::host::LambdaHost;

pub struct DeliveryLayer {
    pub host: Arc<LambdaHost>,
}

impl<S> Layer<S> for DeliveryLayer {
    type Service = DeliveryService<S>;

    fn layer(&self, inner: S) -> DeliveryService<S> {
        DeliveryService { inner, host: Arc::clone(&self.host) }
    }
}

pub struct DeliveryService<S> {
    inner: S,
    host: Arc<LambdaHost>,
}

impl<S> Service<LambdaInvocation> for DeliveryService<S>
where
    S: Service<LambdaInvocation, Response = (), Error = Error>,
    S::Future: Send + 'static,
    S::Error: Debug,
{
    type Response = ();
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, invocation: LambdaInvocation) -> Self::Future {
        let (id, host) = (invocation.context.request_id.clone(), Arc::clone(&self.host));
        let sent = self.inner.call(invocation);
        Box::pin(async move {
            let outcome = sent.await;
            host.record_completed(id);
            outcome
        })
    }
}
