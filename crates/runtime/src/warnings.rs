//! Logs the warnings of the replica's status and of its link. It sets no timer, since an idle
//! process may be frozen or billed, and a limit fills only while the replica works.

use std::time::Duration;

use dayfly_common::warnings::{CHECK_EVERY, StatusWarnings};

use crate::context::Context;

#[derive(Default)]
pub struct Warnings {
    /// The first check is due at once, because an instance may live only for one request.
    next_at: Duration,
    of_status: StatusWarnings,
    /// Whether the broker was blocking publishers at the last check.
    was_blocked: bool,
}

impl Warnings {
    pub fn check_status(&mut self, cx: &mut Context) {
        if self.next_at <= cx.clock.steady() && cx.driver.is_complete() && cx.settings.logs("warn") {
            self.next_at = cx.clock.steady() + CHECK_EVERY;
            let status = serde_json::from_value(cx.status()).ok();
            self.of_status.note(status.as_slice()).into_iter().for_each(|warning| cx.log("warn", warning));
        }
    }

    pub fn check_link(&mut self, cx: &mut Context) {
        while let Some(warning) = cx.link.remote().and_then(|link| link.take_warning()) {
            cx.log("warn", warning);
        }
        match (std::mem::replace(&mut self.was_blocked, cx.link.blocked().is_some()), cx.link.blocked()) {
            (true, None) if cx.driver.is_linked() => cx.log("info", "the broker is accepting messages again"),
            (false, Some(reason)) => {
                cx.log(
                    "warn",
                    format!("the broker is not accepting messages, so writes cannot be confirmed: {reason}"),
                );
            }
            _ => {}
        }
    }
}
