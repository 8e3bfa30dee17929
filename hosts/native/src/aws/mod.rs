//! Signed requests to AWS.

mod signature;

pub use dayfly_bucket::Credentials;
pub use signature::sign_for_lambda;
