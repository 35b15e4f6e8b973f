//! Support code for tests of the whole product: the modules of `capstan-testkit`, and a few more.
#![forbid(unsafe_code)]

pub use capstan_testkit::{admin, deadline, dev, fleet, ports, process, proxy, skip, talk, wait, wire};

pub mod matrix;
pub mod newer;
pub mod source;
pub mod timing;
