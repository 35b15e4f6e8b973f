//! Steps over what cannot be kept here but says where it ends: the data of modules.
//!
//! Nothing of it is judged beyond its length: every count is of things that take bytes, so a walk ends with the input.

use super::Fault;
use super::input::Input;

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
