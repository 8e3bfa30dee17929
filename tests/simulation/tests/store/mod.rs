//! Tests of the store through the HTTP API, on one or two simulated replicas whose broker has no
//! latency.

mod access;
mod cluster;
mod export;
mod load;
mod quotas;
