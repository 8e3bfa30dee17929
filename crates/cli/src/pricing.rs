//! Estimates the cost of running replicas on AWS Lambda, for `dayfly keep` and `dayfly experiment`.

mod bill;
mod price;

pub use bill::LambdaBill;
pub use price::{BillableUsage, FREE_GB_S, FREE_REQUESTS, LambdaArchitecture, MONTH_S, Prices};
