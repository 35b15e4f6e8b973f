//! The `capstan` binary. Its code is in a library, because cargo can start compiling a library while its
//! dependencies are still being optimised.
#![forbid(unsafe_code)]

use capstan_allocator as _;

fn main() -> std::process::ExitCode {
    capstan::main()
}
