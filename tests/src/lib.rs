//! What tests of the whole product share: servers as processes, and a client that shows the bytes.
#![forbid(unsafe_code)]

pub mod deadline;
pub mod dev;
pub mod matrix;
pub mod newer;
pub mod process;
pub mod timing;
pub mod wire;
