//! The protocol of a bucket-only cluster, without I/O. `docs/internals/bucket-log.md` explains it.
//!
//! [`BucketLog`] reads, appends to and compacts the log. [`BucketLink`] connects it to a driver in
//! place of a broker, and [`S3Location`] converts its requests to HTTP. A host only performs the
//! [`LinkTask`]s.

mod attempts;
mod conditions;
mod contention;
mod copy;
mod format;
mod head;
mod home;
mod inspection;
mod link;
mod log;
mod object;
mod opening;
mod s3;

pub use copy::{Slice, SliceRequest, SnapshotKind};
pub use head::{Head, LogLimits};
pub use home::StoreKind;
pub use inspection::{check_commits, check_conditions, inspect};
pub use link::{BucketLink, LinkTask};
pub use log::{BucketLog, LogBatch, LogEnd, LogEvent, LogFailure, LogIdentity};
pub use object::{Condition, HEAD_KEY, ObjectOutcome, ObjectReply, ObjectRequest};
pub use s3::{ListedPage, S3Location, S3Request, S3Response};
