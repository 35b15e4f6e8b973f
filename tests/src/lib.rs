//! Support code for tests of the whole product: the modules of `capstan-testkit`, and the matrix of migration
//! faults.
#![forbid(unsafe_code)]

pub use capstan_testkit::{
    admin, deadline, dev, fleet, needs, newer, ports, process, proxy, source, talk, timing, wait, wire,
};

pub mod matrix;
