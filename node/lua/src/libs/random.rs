//! `math.random` as in Redis: the 48-bit generator of `lrand48`, which gives the same numbers on every
//! machine.
//!
//! Scripts that set no seed share one process-wide sequence, so that two runs do not draw the same numbers. A
//! seed applies only to the run that sets it.

use crate::call::{Call, Module};
use mlua::{Result, Value};
use std::sync::atomic::{AtomicU64, Ordering};

static UNSEEDED: AtomicU64 = AtomicU64::new(0x1234_abcd_330e);

pub(super) fn install(math: &Module<'_>) -> Result<()> {
    math.define("random", random)?;
    math.define("randomseed", |call| {
        call.run.seed.set(Some((u64::from(call.integer(1)? as u32) << 16) | 0x330e));
        Ok(())
    })
}

fn step(state: u64) -> u64 {
    state.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1)
}

fn random(call: &Call<'_>) -> Result<Value> {
    let state = step(call.run.seed.get().unwrap_or_else(|| {
        let (Ok(state) | Err(state)) =
            UNSEEDED.try_update(Ordering::Relaxed, Ordering::Relaxed, |state| Some(step(state)));
        state
    }));
    call.run.seed.set(call.run.seed.get().map(|_| state));
    let fraction = f64::from((state >> 17) as i32 % i32::MAX) / f64::from(i32::MAX);
    let bound = |n| call.integer(n).map(|bound| f64::from(bound as i32));
    let (least, most) = match call.count() {
        0 => return Ok(Value::Number(fraction)),
        1 => (1.0, bound(1)?),
        2 => (bound(1)?, bound(2)?),
        _ => return Err(call.error("wrong number of arguments")),
    };
    if least > most {
        return Err(call.bad_argument(call.count(), "interval is empty"));
    }
    Ok(Value::Number((fraction * (most - least + 1.0)).floor() + least))
}
