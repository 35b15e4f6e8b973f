//! The commands with which a Redis follower reproduces a change.
//!
//! A follower applies retention and rules by itself. It still gets each derived sample, after the sample of the source,
//! which corrects the follower's own result where that differs.

use crate::change::{Change, Definition};
use crate::commands::definition::{is_keyword, is_valid_label};
use crate::labels;
use crate::settings::Policy;
use capstan_node_datatype::numbers::double;
use capstan_node_datatype::{NoCommand, SendCommand};

/// How a Redis follower stores a sample. The numbers are those of the stored form of [`Change::Put`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FollowerPut {
    /// Deletes any sample of its own at the timestamp, and then adds the new one.
    DeleteFirst = 1,
    /// Adds the sample with `ON_DUPLICATE LAST`. `Min` and `Max` likewise name the policy.
    Last = 2,
    Min = 4,
    Max = 5,
}

impl FollowerPut {
    pub(crate) fn from_number(number: u64) -> Option<Self> {
        [Self::DeleteFirst, Self::Last, Self::Min, Self::Max].into_iter().find(|put| *put as u64 == number)
    }

    const fn policy(self) -> Policy {
        match self {
            Self::DeleteFirst => Policy::Block,
            Self::Last => Policy::Last,
            Self::Min => Policy::Min,
            Self::Max => Policy::Max,
        }
    }
}

pub(crate) fn commands(change: Change<'_>, key: &[u8], send: SendCommand<'_>) -> Result<(), NoCommand> {
    // Redis looks for an option's keyword in every argument, including the key.
    if is_keyword(key) && !matches!(change, Change::RuleStates(_) | Change::Touch { .. }) {
        return Err(NoCommand);
    }
    match change {
        Change::Create(definition) => return define(b"TS.CREATE", key, definition, send),
        Change::Alter(definition) => return define(b"TS.ALTER", key, definition, send),
        // TS.ADD refuses an infinite value, which an overflow can produce.
        Change::Put { sample, .. } if sample.value.is_infinite() => return Err(NoCommand),
        Change::Put { sample, on_follower, .. } => {
            let (time, value) = (sample.time.to_string(), double::text(sample.value));
            if on_follower == FollowerPut::DeleteFirst {
                send(&[b"TS.DEL", key, time.as_bytes(), time.as_bytes()]);
            }
            send(&[
                b"TS.ADD",
                key,
                time.as_bytes(),
                &value,
                b"ON_DUPLICATE",
                on_follower.policy().name().as_bytes(),
            ]);
        }
        Change::Remove { from, to } => {
            send(&[b"TS.DEL", key, from.to_string().as_bytes(), to.to_string().as_bytes()])
        }
        Change::PutAll(_) | Change::Links(_) => return Err(NoCommand),
        Change::RuleStates(_) | Change::Touch { .. } => {}
    }
    Ok(())
}

fn define(
    name: &[u8],
    key: &[u8],
    definition: Definition<'_>,
    send: SendCommand<'_>,
) -> Result<(), NoCommand> {
    let (settings, labels) = (definition.settings, labels::decode(definition.labels));
    if labels.clone().any(|label| !is_valid_label(label) || is_keyword(label.name) || is_keyword(label.value))
    {
        return Err(NoCommand);
    }
    let options = format!(
        "RETENTION {} ENCODING {} CHUNK_SIZE {} DUPLICATE_POLICY {} IGNORE {} {:e} LABELS",
        settings.retention_ms,
        settings.encoding_name(),
        settings.chunk_bytes,
        settings.policy.name(),
        settings.ignore_ms,
        settings.ignore_difference,
    );
    let mut words = vec![name, key];
    words.extend(options.split(' ').map(str::as_bytes));
    words.extend(labels.flat_map(|label| [label.name, label.value]));
    send(&words);
    Ok(())
}
