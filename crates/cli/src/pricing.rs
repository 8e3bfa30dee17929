//! Estimates the cost of running replicas on AWS Lambda. Used by the keeper and by experiments.

mod bill;
mod price;

pub use bill::LambdaBill;
pub use price::{BillableUsage, FREE_GB_S, FREE_REQUESTS, LambdaArchitecture, MONTH_S, Prices};
