//! Lets `cargo test` reuse everything that `cargo run` has compiled.
//!
//! The test libraries turn on features of crates that the servers use too, such as tokio's `test-util`. Cargo
//! counts the features of dev-dependencies only when it builds tests, so it would compile those crates twice,
//! and all of Capstan with them. This crate has no code. It lists the test libraries as normal dependencies,
//! which gives every build of the workspace the same features.
//!
//! `cargo install` and `cargo build -p capstan` leave this crate out, so a release has none of those features.
#![forbid(unsafe_code)]

use {bolero as _, proptest as _, stateright as _, turmoil as _, vt100 as _};
