//! `bit`: operations on 32-bit integers, as in LuaBitOp. Results are signed.

use crate::call::{Call, Module};
use mlua::{Result, Value};

type Binary = fn(u32, u32) -> u32;

pub(super) fn install(bit: &Module<'_>) -> Result<()> {
    bit.define("tobit", |call| operand(call, 1).map(signed))?;
    bit.define("bnot", |call| operand(call, 1).map(|bits| signed(!bits)))?;
    bit.define("bswap", |call| operand(call, 1).map(|bits| signed(bits.swap_bytes())))?;
    let folds: [(&str, Binary); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, fold) in folds {
        bit.define(name, move |call| {
            (2..=call.count())
                .rev()
                .try_fold(operand(call, 1)?, |bits, n| Ok(fold(bits, operand(call, n)?)))
                .map(signed)
        })?;
    }
    let shifts: [(&str, Binary); 5] = [
        ("lshift", u32::wrapping_shl),
        ("rshift", u32::wrapping_shr),
        ("arshift", |bits, by| (bits as i32).wrapping_shr(by) as u32),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, shift) in shifts {
        bit.define(name, move |call| Ok(signed(shift(operand(call, 1)?, operand(call, 2)?))))?;
    }
    bit.define("tohex", tohex)
}

/// Returns argument `n` as 32 bits. Adding 2^52 + 2^51 rounds the number and leaves it, modulo 2^32, in the
/// low bits of the double.
fn operand(call: &Call<'_>, n: usize) -> Result<u32> {
    Ok((call.number(n)? + 6_755_399_441_055_744.0).to_bits() as u32)
}

fn signed(bits: u32) -> Value {
    Value::Number(f64::from(bits as i32))
}

/// Implements `bit.tohex`. A negative width selects upper case.
fn tohex(call: &Call<'_>) -> Result<Value> {
    let bits = operand(call, 1)?;
    let width = if call.count() < 2 { 8 } else { operand(call, 2)? as i32 };
    let digits = if width < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    call.string(&digits.as_bytes()[8 - width.unsigned_abs().min(8) as usize..])
}
