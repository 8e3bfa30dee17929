//! The rules for a replica whose log is stored by a home, such as a Durable Object.

use dayfly_bucket_log::StoreKind;
use dayfly_common::http::wait::is_not_yet;

use crate::link::ClusterLink;
use crate::message::{self, PlainResponse, header};
use crate::replica::api::Request;
use crate::runtime::HostRuntime;
use crate::wit::HomeRole;

impl HostRuntime {
    /// Reports that the bucket is a home. Call this before the first `poll`.
    pub fn use_home(&mut self, role: HomeRole) {
        let Some(access) = self.link.bucket() else { return };
        access.link.log.store = match role {
            HomeRole::Reader => StoreKind::RemoteHome,
            HomeRole::Owner => StoreKind::SharedHome,
            HomeRole::OnlyWriter => StoreKind::ExclusiveHome,
        };
        self.access.trusts_host = true;
    }

    /// Returns whether a request waits for writes that can never arrive, because the log has no
    /// other writer.
    pub(crate) fn awaits_lost_writes(&mut self, request: &Request, response: &PlainResponse) -> bool {
        let is_only_writer =
            matches!(&self.link, ClusterLink::Bucket(access) if access.link.log.store == StoreKind::ExclusiveHome);
        let is_waiting = response.status == 503 && is_not_yet(response.status, &response.body);
        is_waiting
            && is_only_writer
            && self.driver.is_complete()
            && header(&request.headers, "dayfly-after").is_some()
            && self.check_session(request).is_some()
    }

    /// Returns an error unless the replica has the writes of a request's session.
    pub(crate) fn check_session(&mut self, request: &Request) -> Option<PlainResponse> {
        let mut status = message::request("GET".to_owned(), "/v1/status".to_owned(), Vec::new());
        status.headers.extend(request.headers.iter().filter(|(name, _)| name == "dayfly-after").cloned());
        Some(self.invoke(&status).0).filter(|response| response.status != 200)
    }
}
