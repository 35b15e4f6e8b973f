//! The active times of consumers, for a stream of type 19, which has no place for them.
//!
//! Type 21 has, but Redis 7.0 would refuse every payload and every file with a consumer whose last read found nothing. So
//! they travel beside the value, where other servers ignore them: in a field before the key in a file, and behind the value
//! in a payload. Each consumer has eight bytes, in the order of the groups' names and then of their own.

use super::{NONE, oldest_form};
use crate::Entry;
use crate::object::Object;
use crate::object::stream::{Activity, Change};
use crate::rdb::{Fault, form, output};

/// The name of the field.
pub(in crate::rdb) const FIELD: &[u8] = b"capstan-active-times";

/// The field's name and content, if the value is a stream that needs it.
pub(in crate::rdb) fn field(entry: &Entry) -> Option<Vec<u8>> {
    let Some(Object::Stream(stream)) = entry.object() else { return None };
    let all = || stream.groups().flat_map(|(_, group)| group.consumers()).map(|(_, it)| it.activity);
    (oldest_form(stream) == form::STREAM_2 && all().any(|it| it.active != Some(it.seen))).then_some(())?;
    let times: Vec<u8> = all().flat_map(|it| it.active.unwrap_or(NONE).to_le_bytes()).collect();
    let mut out = Vec::new();
    output::plain(&mut out, FIELD);
    output::text(&mut out, &times);
    Some(out)
}

/// Gives the consumers of a stream the times in the field's content.
pub(in crate::rdb) fn restore(entry: &mut Entry, times: &[u8]) -> Result<(), Fault> {
    const UNFIT: Fault = Fault::Corrupt("the active times do not fit the consumers of a stream");
    let Some(Object::Stream(stream)) = entry.object_mut() else { return Err(UNFIT) };
    let groups: Vec<Vec<u8>> = stream.groups().map(|(name, _)| name.to_vec()).collect();
    let (times, rest) = times.as_chunks::<8>();
    let mut times = times.iter().map(|time| u64::from_le_bytes(*time));
    for group in &groups {
        let consumers = stream.group(group).into_iter().flat_map(|group| group.consumers());
        let consumers: Vec<_> = consumers.map(|(name, it)| (name.to_vec(), it.activity.seen)).collect();
        for (name, seen) in &consumers {
            let active = Some(times.next().ok_or(UNFIT)?).filter(|time| *time != NONE);
            stream.apply(Change::Consumer { group, name, activity: Activity { seen: *seen, active } });
        }
    }
    if times.next().is_none() && rest.is_empty() { Ok(()) } else { Err(UNFIT) }
}
