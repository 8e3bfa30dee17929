//! Estimates the cost of running replicas on AWS Lambda. Used by the keeper and by experiments.

mod bill;
mod price;

pub use bill::Bill;
pub use price::{Architecture, FREE_GB_S, FREE_REQUESTS, MONTH_S, Prices, Use};
