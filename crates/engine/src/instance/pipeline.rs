//! Calls the interface in `wit/pipeline.wit`.

use wasmtime::component::{ComponentType, Lift, TypedFunc};

use super::{Instance, function, not_started};
use crate::contract::{Effects, FrameId, Request};
use crate::lost::Lost;

/// A response without its effects.
#[derive(ComponentType, Lift)]
#[component(record)]
pub(crate) struct WitReply {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub after: Option<FrameId>,
}

/// The type of `pipeline.invoke`.
type InvokePipeline<'a> = TypedFunc<(&'a [&'a Request],), ((Vec<WitReply>, Effects),)>;

impl Instance {
    /// Returns whether the component exports `pipeline.invoke`.
    pub(crate) fn has_pipeline(&mut self) -> bool {
        if self.pipeline.is_none() && self.lost.is_none() {
            self.pipeline = function(&mut self.store, &self.instance, "dayfly:replica/pipeline@0.1.0", "invoke");
        }
        self.pipeline.is_some()
    }

    /// Calls `pipeline.invoke`, which [`Self::has_pipeline`] must have found.
    pub(crate) fn invoke_pipeline(&mut self, requests: &[&Request]) -> Result<(Vec<WitReply>, Effects), Lost> {
        let invoke = self.pipeline.ok_or_else(|| not_started("this component has no pipeline".to_owned()))?;
        self.call(|store, _| {
            let invoke: InvokePipeline<'_> = invoke.typed(&*store)?;
            let ((replies, effects),) = invoke.call(store, (requests,))?;
            if replies.is_empty() {
                return Err(wasmtime::Error::msg("it handled no request of a pipeline"));
            }
            Ok((replies, effects))
        })
    }
}
