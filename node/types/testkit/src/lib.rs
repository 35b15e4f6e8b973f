//! Tests a registered data type without the node.
//!
//! A [`Sandbox`] runs the type's commands, and checks after each that a replica would have the same data.
//! [`conformance`] checks the rest of the contract of `DataType`.
#![forbid(unsafe_code)]

mod blocked;
pub mod conformance;
mod sandbox;
mod value;

pub use sandbox::{LogEntry, Sandbox};
pub use value::{OwnedChange, OwnedValue};
