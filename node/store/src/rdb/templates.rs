//! Hash templates: lists of field names that many hashes of Redis 8.10 share. They decode to ordinary hashes.
//!
//! A file defines each template once, and its hashes refer to it by a number. A payload has the names itself.

use super::decode::{self, TargetKey};
use super::input::Input;
use super::listpack::{self, Item};
use super::{FormatError, form};
use crate::Entry;
use crate::object::hash::Field;
use std::collections::BTreeMap;

/// The encodings of the names within a payload.
const NAMES_AS_LISTPACK: u64 = 0;
const NAMES_AS_STRINGS: u64 = 1;

const UNDEFINED: FormatError = FormatError::Corrupt("a hash refers to a template that is not defined");
const WRONG_COUNT: FormatError =
    FormatError::Corrupt("a hash does not have one value for each name of its template");

type Names = Vec<Vec<u8>>;

/// The templates that a file has defined so far, by their number.
#[derive(Debug, Default)]
pub(super) struct Templates(BTreeMap<u64, Names>);

impl Templates {
    /// Reads the definition of a template.
    pub(super) fn define(&mut self, input: &mut Input<'_>) -> Result<(), FormatError> {
        let (id, names) = (input.number()?, counted_names(input)?);
        if self.0.contains_key(&id) {
            return Err(FormatError::Corrupt("a hash template is defined twice"));
        }
        self.0.insert(id, names);
        Ok(())
    }

    /// Decodes a hash in one of the four forms that have a template.
    pub(super) fn hash(
        &self,
        form: u8,
        input: &mut Input<'_>,
        place: TargetKey<'_>,
    ) -> Result<Entry, FormatError> {
        let own_names = (!form::needs_template(form)).then(|| own_names(input)).transpose()?;
        let names_of = |id| self.0.get(&id).ok_or(UNDEFINED);
        if matches!(form, form::HASH_NAMES | form::HASH_TEMPLATE) {
            let names = own_names.as_ref().map_or_else(|| names_of(input.number()?), Ok)?;
            return decode::hash_of(place, |add| {
                names.iter().try_for_each(|name| add(Field { name, value: &input.text()?, deadline: None }))
            });
        }
        let packed = input.text()?;
        let mut items = listpack::open(&packed)?;
        let Item::Integer(id @ 0..) = items.next().ok_or(UNDEFINED)?? else { return Err(UNDEFINED) };
        let names = own_names.as_ref().map_or_else(|| names_of(id.unsigned_abs()), Ok)?;
        decode::hash_of(place, |add| {
            for name in names {
                let value = items.next().ok_or(WRONG_COUNT)??;
                add(Field { name, value: value.text(&mut itoa::Buffer::new()), deadline: None })?;
            }
            items.next().map_or(Ok(()), |_| Err(WRONG_COUNT))
        })
    }
}

fn counted_names(input: &mut Input<'_>) -> Result<Names, FormatError> {
    (0..input.count()?).map(|_| Ok(input.text()?.into_owned())).collect()
}

fn own_names(input: &mut Input<'_>) -> Result<Names, FormatError> {
    match input.number()? {
        NAMES_AS_LISTPACK => listpack::open(&input.text()?)?
            .map(|name| Ok(name?.text(&mut itoa::Buffer::new()).to_vec()))
            .collect(),
        NAMES_AS_STRINGS => counted_names(input),
        _ => Err(FormatError::Corrupt("unknown encoding of the names of a hash template")),
    }
}
