//! Adds fields to a hash that is being loaded from a file or an effect.

use super::{Change, Field, Hash, View, pairs, timed};
use crate::hash::Hasher;
use crate::object::name_filter::NameFilter;
use crate::object::{Collection, Done};
use crate::raw::Entry;

/// Sets `field` as [`Hash::change`] does, but rarely searches a packed hash for it. All fields of the hash
/// must have been added with the same `names`.
pub(crate) fn load_field(
    entry: &mut Entry,
    hasher: &Hasher,
    names: &mut NameFilter,
    field: Field<'_>,
) -> Done {
    let Field { name, value, deadline } = field;
    let packed = entry.inline_value().filter(|_| names.insert(name, hasher));
    let appended = match packed.map(View::packed) {
        Some(View::Small(pairs)) if deadline.is_none() => {
            let count = pairs.len();
            pairs::append(entry, count, name, value)
        }
        Some(View::Timed(_)) => timed::append(entry, name, value, deadline),
        Some(View::Small(_) | View::Large(_)) | None => None,
    };
    appended.unwrap_or_else(|| Hash::change(entry, hasher, Change::set(name, value, deadline)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{Kind, Value};
    use capstan_base::time::UnixMs;

    #[test]
    fn loading_a_hash_equals_setting_its_fields() {
        let hasher = Hasher::seeded(7);
        let never = usize::MAX;
        for (first_deadline, long_value) in [(never, never), (0, never), (40, never), (never, 300), (5, 300)]
        {
            let [mut loaded, mut set] = [(); 2].map(|()| Entry::packed(0, b"key", Kind::Hash, b"", None));
            let mut names = NameFilter::new();
            for step in 0..600 {
                // Every tenth name is a duplicate.
                let name = format!("field {}", if step % 10 == 9 { step / 2 } else { step }).into_bytes();
                let value = vec![b'v'; if step == long_value { 65 } else { step % 65 }];
                let deadline = (step >= first_deadline && step % 5 == 0).then(|| UnixMs(1000 - step as u64));
                assert_eq!(
                    load_field(
                        &mut loaded,
                        &hasher,
                        &mut names,
                        Field { name: &name, value: &value, deadline }
                    ),
                    Hash::change(&mut set, &hasher, Change::set(&name, &value, deadline))
                );
                assert_eq!(loaded.inline_value(), set.inline_value(), "step {step}");
            }
            let [loaded, set] = [&loaded, &set].map(|entry| Hash::of(Value::of(entry)).unwrap());
            assert!(loaded.fields().eq(set.fields()));
        }
    }
}
