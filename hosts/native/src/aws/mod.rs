//! Signed requests to AWS.

pub use dayfly_bucket::Credentials;
pub use dayfly_caller::sign_for_lambda;
