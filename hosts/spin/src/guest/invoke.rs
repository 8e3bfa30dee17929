//! Passes requests to the component. A request may have to wait for the exclusive right to
//! decrement a bounded counter. `dayfly-driver` then queues the request, while the request's task
//! polls for the response.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use dayfly_driver::awaits_lease;

use super::bindings::dayfly::replica::api;
use super::clock::now;
use super::drive::no_effects;
use super::host::SpinHost;
use super::policy::{InvokeOutput, SpinParkedRequest};

impl SpinHost {
    /// Runs a request on the component. Returns `None` if the request was dropped, without being
    /// applied, while it waited for the right to decrement a bounded counter.
    pub async fn invoke(self: &Rc<Self>, request: &api::Request, waits_for_broker: bool) -> Option<InvokeOutput> {
        let mut request = request.clone();
        self.state.borrow().driver.describe_broker(&mut request.headers, waits_for_broker);
        let invoked = self.invoke_once(&request);
        if !awaits_lease(&invoked.0.headers, &mut request.headers) {
            return Some(invoked);
        }
        let parked = Rc::new(SpinParkedRequest { request: RefCell::new(request), response: Cell::new(None) });
        self.state.borrow_mut().driver.park(Rc::clone(&parked), now());
        self.wait_until(|_| Rc::strong_count(&parked) == 1).await;
        parked.response.take()
    }

    /// Retries a request that was waiting for the right to decrement a bounded counter, unless Spin
    /// has cancelled the task that awaits the response.
    pub fn invoke_parked(&self, parked: Rc<SpinParkedRequest>) {
        if Rc::strong_count(&parked) == 1 {
            return;
        }
        let invoked = self.invoke_once(&parked.request.borrow());
        if awaits_lease(&invoked.0.headers, &mut parked.request.borrow_mut().headers) {
            self.state.borrow_mut().driver.park(Rc::clone(&parked), now());
        } else {
            parked.response.set(Some(invoked));
        }
    }

    fn invoke_once(&self, request: &api::Request) -> InvokeOutput {
        let mut response = api::invoke(request);
        // Start tracking the broker message that carries this write now, because `apply_effects`
        // may publish that message immediately.
        let write = response.after.map(|id| self.state.borrow_mut().writes.expect(id));
        self.apply_effects(std::mem::replace(&mut response.effects, no_effects()));
        self.flush();
        (response, write)
    }
}
