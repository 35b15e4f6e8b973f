//! Follows the links between a source and its destinations.
//!
//! Deleting or replacing a key changes no other key, so a link may be dead: its other end is missing, has another type,
//! or does not link back. A read ignores dead links, and a write drops those of the series that it changes.

use crate::change::Change;
use crate::errors::{no_such_key, with_err_code};
use crate::rule::Links;
use crate::samples::Sample;
use crate::series::Series;
use capstan_node_datatype::command::{Data, IfMissing, Outcome};
use capstan_node_datatype::resp::Error;
use capstan_node_datatype::resp::key::Key;

/// Returns the series at `key`, and counts a hit or a miss. Fails with Redis' error if there is none.
pub(crate) fn read<'d>(data: &'d mut Data<'_>, key: Key<'_>) -> Result<&'d Series, Error> {
    data.read::<Series>(key).map_err(with_err_code)?.flatten().ok_or_else(no_such_key)
}

/// Like [`read`], but counts nothing.
pub(crate) fn peek<'d>(data: &'d mut Data<'_>, key: Key<'_>) -> Result<&'d Series, Error> {
    data.peek::<Series>(key).map_err(with_err_code)?.flatten().ok_or_else(no_such_key)
}

/// Applies `change` to the series at `key`, if there is one.
pub(crate) fn apply(data: &mut Data<'_>, key: Key<'_>, change: Change<'_>) -> Outcome {
    data.edit::<Series, _>(key, IfMissing::Ignore, |edit| Ok(_ = edit.apply(change)))
}

/// Returns the series at the end of the link from `key` to `name`, whether or not it links back.
pub(crate) fn other_end<'d, 'k>(
    data: &'d mut Data<'_>,
    key: Key<'_>,
    name: &'k [u8],
) -> Result<Option<(Key<'k>, &'d Series)>, Error> {
    let Some(other) = data.linked(key, name)?.filter(|_| name != key.bytes) else { return Ok(None) };
    match data.peek::<Series>(other) {
        Err(Error::WrongType) => Ok(None),
        found => Ok(found?.flatten().map(|series| (other, series))),
    }
}

/// Returns the sample that LATEST adds to the series at `key`. Needs the flag `LINKED`.
pub(crate) fn latest(data: &mut Data<'_>, key: Key<'_>) -> Result<Option<Sample>, Error> {
    let series = peek(data, key)?;
    let (last, Some(source)) = (series.samples.last(), series.source().map(<[u8]>::to_vec)) else {
        return Ok(None);
    };
    Ok(other_end(data, key, &source)?.and_then(|(_, source)| source.open_sample_after(key.bytes, last)))
}

/// The links of a series, without the dead ones.
#[derive(Debug, Default)]
pub(crate) struct Live {
    pub(crate) links: Links,
    has_dead_links: bool,
}

impl Live {
    /// Checks the links of the series at `key`. Fails if a linked key is out of reach, so a write calls this first.
    pub(crate) fn of(data: &mut Data<'_>, key: Key<'_>) -> Result<Self, Error> {
        Self::known_as(data, key, key.bytes)
    }

    /// Like [`Self::of`], where the other ends know the series by `name`.
    fn known_as(data: &mut Data<'_>, key: Key<'_>, name: &[u8]) -> Result<Self, Error> {
        let Some(all) = peek(data, key)?.links.as_deref().cloned() else { return Ok(Self::default()) };
        let (count, mut links) = (all.names().count(), Links::default());
        if let Some(source) = all.source
            && other_end(data, key, &source)?.is_some_and(|(_, source)| source.rule_for(name).is_some())
        {
            links.source = Some(source);
        }
        links.rules.reserve_exact(all.rules.len());
        for rule in all.rules {
            if other_end(data, key, &rule.destination)?.is_some_and(|(_, other)| other.source() == Some(name))
            {
                links.rules.push(rule);
            }
        }
        Ok(Self { has_dead_links: links.names().count() < count, links })
    }

    /// Drops the dead links from the series at `key`.
    pub(crate) fn drop_dead(&self, data: &mut Data<'_>, key: Key<'_>) -> Outcome {
        if self.has_dead_links { store(data, key, &self.links) } else { Ok(()) }
    }
}

pub(crate) fn store(data: &mut Data<'_>, key: Key<'_>, links: &Links) -> Outcome {
    apply(data, key, Change::Links(&links.encoded()))
}

/// Edits the links of the series at the end of the link from `key` to `name`.
pub(crate) fn edit_other_end(
    data: &mut Data<'_>,
    key: Key<'_>,
    name: &[u8],
    edit: impl FnOnce(&mut Links),
) -> Outcome {
    let Some((other, series)) = other_end(data, key, name)? else { return Ok(()) };
    let mut links = series.links.as_deref().cloned().unwrap_or_default();
    edit(&mut links);
    store(data, other, &links)
}

/// See [`capstan_node_datatype::DataType::follow_rename`].
pub(crate) fn follow_rename(data: &mut Data<'_>, from: &[u8], to: Key<'_>) -> Outcome {
    if from == to.bytes {
        return Ok(());
    }
    let live = Live::known_as(data, to, from)?;
    if let Some(source) = &live.links.source {
        edit_other_end(data, to, source, |links| {
            // The rename has replaced the destination of any rule for the new name.
            links.rules.retain(|rule| *rule.destination != *to.bytes);
            let renamed = links.rules.iter_mut().filter(|rule| *rule.destination == *from);
            renamed.for_each(|rule| rule.destination = to.bytes.into());
        })?;
    }
    for rule in &live.links.rules {
        edit_other_end(data, to, &rule.destination, |links| links.source = Some(to.bytes.into()))?;
    }
    live.drop_dead(data, to)
}
