//! Executes the steps whose response the host must hold: long polls and events of a stream.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::{ScenarioExecutor, describe_response};
use crate::http::{TestRequest, TestResponse};
use crate::step::CheckResponse;
use crate::stream::fetch;

/// How long a held request must stay without a response before each `meanwhile` request. A slow
/// host can hide an early response for this long, but cannot fail because of it.
const SILENCE: Duration = Duration::from_millis(400);
/// The time limit of a step. It equals the scenarios' `prefer: wait`, so that a host fails if it
/// notices a change only when the wait runs out.
const WAIT_MAX: Duration = Duration::from_secs(25);

impl ScenarioExecutor {
    /// Waits for the step's response or event, and sends its `meanwhile` requests in that time.
    pub(super) fn await_response(&mut self, step: &CheckResponse, request: &TestRequest) -> Result<TestResponse> {
        let mut client = self.backend.client(&step.to)?;
        let mut stream = step.stream.as_ref().map(|name| self.streams.remove(name).unwrap_or_default());
        let began = Instant::now();
        let (response, held, sent) = thread::scope(|scope| {
            let waiting = scope.spawn(|| {
                let response = match &mut stream {
                    Some(stream) => stream.next_event(&mut *client, request, began + WAIT_MAX),
                    None => fetch(&mut *client, request),
                };
                (response, began.elapsed())
            });
            let mut sent = 0;
            for other in &step.meanwhile {
                thread::sleep(SILENCE);
                if waiting.is_finished() {
                    break;
                }
                sent += 1;
                self.request_step(other).with_context(|| format!("request {sent} of `meanwhile`"))?;
            }
            let (response, held) = waiting.join().expect("waiting does not panic");
            anyhow::Ok((response?, held, sent))
        })?;
        self.streams.extend(step.stream.clone().zip(stream));
        let response = client.restore_names(response);
        let described = describe_response(&step.to, &response);
        ensure!(sent == step.meanwhile.len(), "the host did not wait for the change: {described}");
        let least = Duration::from_millis(step.held_ms.unwrap_or(0));
        ensure!(held >= least, "the host held the request for {held:.0?} instead of {least:?}: {described}");
        ensure!(held < WAIT_MAX, "the host responded only after {held:.0?}: {described}");
        Ok(response)
    }
}
