//! Parses and formats floating-point numbers exactly as Redis does.
//!
//! There are two kinds: doubles (scores and RESP3 doubles), and the 80-bit numbers that Redis uses for
//! INCRBYFLOAT on x86. Integers are formatted by `itoa`.

pub mod double;
pub mod extended;
pub mod text;
