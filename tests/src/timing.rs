//! Times that tests measure and never assert. `capstan-bench failovers` reads them from the tests' output and holds them
//! against its targets, on a machine that does nothing else.

use std::time::Duration;

/// Prints a measured time as `worst NAME MS`.
#[allow(clippy::print_stdout)] // the output is the interface
pub fn report(name: &str, took: Duration) {
    println!("worst {name} {}", took.as_millis());
}
