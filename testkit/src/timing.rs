//! Timings that tests measure but never assert. `capstan-bench failovers` reads them from the tests' output
//! and compares them with its targets, on an otherwise idle machine.

use std::time::Duration;

/// Prints a measured time as `worst NAME MS`.
#[allow(clippy::print_stdout)] // the output is the interface
pub fn report(name: &str, took: Duration) {
    println!("worst {name} {}", took.as_millis());
}
