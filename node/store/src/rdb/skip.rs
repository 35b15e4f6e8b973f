//! Steps over what cannot be kept here but says where it ends: arrays and the data of modules.
//!
//! Nothing of it is judged beyond its length: every count is of things that take bytes, so a walk ends with the input.

use super::Fault;
use super::input::Input;

/// Steps over an array: its length, where the next insertion goes if that is set, then elements with index and kind.
pub(crate) fn array(input: &mut Input<'_>) -> Result<(), Fault> {
    let count = input.count()?;
    if input.number()? != 0 {
        numbers(input, 1)?;
    }
    for _ in 0..count {
        numbers(input, 1)?;
        match input.number()? {
            0 | 3 => texts(input, 1)?,
            // An integer or a double.
            1 | 2 => input.take(size_of::<u64>()).map(drop)?,
            _ => return Err(Fault::Corrupt("an element of an array is of no kind")),
        }
    }
    Ok(())
}

/// Steps over what modules have attached to a key: for each, four bytes that name it, and parts as in a module's value.
pub(crate) fn key_metadata(input: &mut Input<'_>) -> Result<(), Fault> {
    (0..input.count()?).try_for_each(|_| input.take(4).and_then(|_| module_parts(input)))
}

/// Steps over a module's value: whose it is, then parts with their kind before them, until 0.
pub(crate) fn module(input: &mut Input<'_>) -> Result<(), Fault> {
    numbers(input, 1)?;
    module_parts(input)
}

/// The same for what a module has saved beside its keys, which says first when it was saved.
pub(crate) fn module_aside(input: &mut Input<'_>) -> Result<(), Fault> {
    numbers(input, 3)?;
    module_parts(input)
}

fn module_parts(input: &mut Input<'_>) -> Result<(), Fault> {
    loop {
        match input.number()? {
            0 => return Ok(()),
            1 | 2 => numbers(input, 1)?,
            3 => input.take(size_of::<f32>()).map(drop)?,
            4 => input.take(size_of::<f64>()).map(drop)?,
            5 => texts(input, 1)?,
            _ => return Err(Fault::Corrupt("a part of a module's value is of no kind")),
        }
    }
}

fn numbers(input: &mut Input<'_>, count: usize) -> Result<(), Fault> {
    (0..count).try_for_each(|_| input.number().map(drop))
}

fn texts(input: &mut Input<'_>, count: usize) -> Result<(), Fault> {
    (0..count).try_for_each(|_| input.text().map(drop))
}
