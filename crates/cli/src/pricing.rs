//! What replicas on AWS Lambda cost: its prices, and what it bills. The keeper reckons with it, and so do experiments.

mod bill;
mod price;

pub use bill::Bill;
pub use price::{Architecture, FREE_GB_S, FREE_REQUESTS, MONTH_S, Prices, Use};
