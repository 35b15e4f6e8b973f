//! The `capstan` binary. Its code is a library, because cargo compiles a library while its dependencies are still optimised.
#![forbid(unsafe_code)]

use capstan_allocator as _;

fn main() -> std::process::ExitCode {
    capstan::main()
}
