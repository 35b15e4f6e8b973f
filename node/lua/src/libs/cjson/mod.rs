//! `cjson`: the module table and its settings. A changed setting lasts until the end of the current run.

mod decode;
mod encode;
mod tokens;

use crate::call::{Call, Module};
use mlua::{MultiValue, Result, Value};
use std::cell::Cell;
use std::rc::Rc;

/// Maximum nesting depth, regardless of the settings. Each open table takes two of the 8,000 references that
/// mlua can hold.
const DEPTH_MAX: i64 = 3000;
/// The key in a metatable that makes an empty table an array.
const ARRAY_MARK: &str = "__is_cjson_array";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Switch {
    Off,
    On,
    /// Only for `encode_invalid_numbers`: they are written as `null`.
    Null,
}

#[derive(Clone, Copy)]
struct Settings {
    sparse_convert: Switch,
    sparse_ratio: i64,
    sparse_safe: i64,
    encode_max_depth: i64,
    decode_max_depth: i64,
    precision: i64,
    /// Stored and returned, but has no effect.
    keep_buffer: Switch,
    encode_invalid_numbers: Switch,
    decode_invalid_numbers: Switch,
    mark_arrays: Switch,
}

const DEFAULTS: Settings = Settings {
    sparse_convert: Switch::Off,
    sparse_ratio: 2,
    sparse_safe: 10,
    encode_max_depth: 1000,
    decode_max_depth: 1000,
    precision: 14,
    keep_buffer: Switch::On,
    encode_invalid_numbers: Switch::Off,
    decode_invalid_numbers: Switch::On,
    mark_arrays: Switch::Off,
};

const INT_MAX: i64 = i32::MAX as i64;
const BOOLEAN: &[(&str, Switch)] = &[("off", Switch::Off), ("on", Switch::On)];
const BOOLEAN_OR_NULL: &[(&str, Switch)] =
    &[("off", Switch::Off), ("on", Switch::On), ("null", Switch::Null)];

/// A function that updates settings from the call's arguments, and returns their new values.
type Configure = fn(&Call<'_>, &mut Settings) -> Result<Vec<Value>>;

const CONFIGURE: [(&str, Configure); 8] = [
    ("encode_sparse_array", |call, settings| {
        Ok(vec![
            switch(call, &mut settings.sparse_convert, BOOLEAN)?,
            integer(call, 2, &mut settings.sparse_ratio, (0, INT_MAX))?,
            integer(call, 3, &mut settings.sparse_safe, (0, INT_MAX))?,
        ])
    }),
    ("encode_max_depth", |call, settings| {
        Ok(vec![integer(call, 1, &mut settings.encode_max_depth, (1, INT_MAX))?])
    }),
    ("decode_max_depth", |call, settings| {
        Ok(vec![integer(call, 1, &mut settings.decode_max_depth, (1, INT_MAX))?])
    }),
    ("encode_number_precision", |call, settings| {
        Ok(vec![integer(call, 1, &mut settings.precision, (1, 14))?])
    }),
    ("encode_keep_buffer", |call, settings| Ok(vec![switch(call, &mut settings.keep_buffer, BOOLEAN)?])),
    ("encode_invalid_numbers", |call, settings| {
        Ok(vec![switch(call, &mut settings.encode_invalid_numbers, BOOLEAN_OR_NULL)?])
    }),
    ("decode_invalid_numbers", |call, settings| {
        Ok(vec![switch(call, &mut settings.decode_invalid_numbers, BOOLEAN)?])
    }),
    ("decode_array_with_array_mt", |call, settings| {
        Ok(vec![switch(call, &mut settings.mark_arrays, BOOLEAN)?])
    }),
];

/// The settings of one module table, and the serial number of the run that changed them.
#[derive(Clone)]
struct Stored(Rc<Cell<(u64, Settings)>>);

impl Stored {
    fn get(&self, call: &Call<'_>) -> Settings {
        let (serial, settings) = self.0.get();
        if serial == call.run.serial.get() { settings } else { DEFAULTS }
    }
}

pub(super) fn install(module: &Module<'_>) -> Result<()> {
    let stored = Stored(Rc::new(Cell::new((0, DEFAULTS))));
    let (encoding, decoding) = (stored.clone(), stored.clone());
    module.define("encode", move |call| encode::encode(call, only_argument(call)?, &encoding.get(call)))?;
    module.define("decode", move |call| {
        only_argument(call)?;
        decode::decode(call, &call.text(1)?.as_bytes(), &decoding.get(call))
    })?;
    for (name, configure) in CONFIGURE {
        let stored = stored.clone();
        module.define(name, move |call| {
            let mut settings = stored.get(call);
            let values = configure(call, &mut settings)?;
            if call.count() > values.len() {
                return Err(call.bad_argument(values.len() + 1, "found too many arguments"));
            }
            stored.0.set((call.run.serial.get(), settings));
            Ok(MultiValue::from_vec(values))
        })?;
    }
    let run = Rc::clone(module.run);
    module.define("new", move |call| {
        let module = Module::new(call.lua, &run)?;
        install(&module)?;
        Ok(Value::Table(module.table))
    })?;
    module.table.raw_set("null", Value::NULL)?;
    module.table.raw_set("_NAME", "cjson")?;
    module.table.raw_set("_VERSION", "2.1.0")
}

fn only_argument<'a>(call: &'a Call<'_>) -> Result<&'a Value> {
    call.get(1).filter(|_| call.count() == 1).ok_or_else(|| call.bad_argument(1, "expected 1 argument"))
}

fn integer(call: &Call<'_>, n: usize, setting: &mut i64, (least, most): (i64, i64)) -> Result<Value> {
    *setting = call.integer_or(n, *setting)?;
    if !(least..=most).contains(setting) {
        return Err(call.bad_argument(1, &format!("expected integer between {least} and {most}")));
    }
    Ok(Value::Integer(*setting))
}

fn switch(call: &Call<'_>, setting: &mut Switch, choices: &[(&str, Switch)]) -> Result<Value> {
    match call.get(1) {
        None | Some(Value::Nil) => {}
        Some(Value::Boolean(on)) => *setting = if *on { Switch::On } else { Switch::Off },
        Some(_) => {
            let given = call.text(1)?.to_string_lossy();
            let choice = choices.iter().find(|(name, _)| *name == given);
            *setting = choice.ok_or_else(|| call.bad_argument(1, &format!("invalid option '{given}'")))?.1;
        }
    }
    match *setting {
        Switch::Off | Switch::On => Ok(Value::Boolean(*setting == Switch::On)),
        Switch::Null => call.string(b"null"),
    }
}
