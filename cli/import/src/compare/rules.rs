//! Compares the compaction rules of time series and their open buckets, which DUMP payloads lack.

use super::Kind;
use crate::Result;
use crate::client::Client;
use crate::selection::{Key, Selection};
use crate::series::{self, OpenBucket};

/// Returns how the rules of each of `keys` differ. The keys are series on both `sides`, the source and the target.
pub(super) async fn differences(
    sides: [&mut Client; 2],
    keys: &[Key],
    selection: &Selection,
) -> Result<Vec<Option<Kind>>> {
    let [source, target] = sides;
    let at_target = |keys: &[Key]| {
        Vec::from_iter(keys.iter().map(|key| Key::new(selection.target_db(key.db), &key.name)))
    };
    let copies = at_target(keys);
    let (ours, theirs) = tokio::try_join!(series::infos(source, keys), series::infos(target, &copies))?;
    let (mut kinds, mut rules, mut destinations) = (Vec::new(), Vec::new(), Vec::new());
    for ((key, ours), theirs) in keys.iter().zip(ours).zip(theirs) {
        let (ours, theirs) = (ours.unwrap_or_default(), theirs.unwrap_or_default());
        let are_equal = ours.source == theirs.source && ours.rules == theirs.rules;
        for rule in ours.rules.into_iter().filter(|_| are_equal) {
            destinations.push(Key::new(key.db, &rule.destination));
            rules.push((kinds.len(), rule));
        }
        kinds.push((!are_equal).then_some(Kind::Rules));
    }
    let copies = at_target(&destinations);
    let (ours, theirs) = tokio::try_join!(
        series::last_samples(source, &destinations, OpenBucket::Included),
        series::last_samples(target, &copies, OpenBucket::Included)
    )?;
    for (((at, rule), ours), theirs) in rules.into_iter().zip(ours).zip(theirs) {
        if !rule.has_same_bucket([ours, theirs]) {
            kinds[at] = Some(Kind::OpenBucket);
        }
    }
    Ok(kinds)
}
