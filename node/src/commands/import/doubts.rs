//! Names the keys whose replay may differ from the original, because releases or settings disagree on a logged command
//! and the file does not say which of them wrote it.

use super::Importer;
use crate::commands::{Args, Spec};
use capstan_node_store::object::{Collection, Value};
use capstan_node_store::registered::Registered;
use capstan_type_json::{depends_on_corrections, depends_on_deep_paths};

impl Importer<'_> {
    /// Records the keys that a command, which is about to run, may change in another way than on its server.
    pub(super) fn note_doubts(&mut self, spec: &Spec, args: Args<'_>) {
        if !spec.name.starts_with("json.")
            && !["xadd", "xtrim", "ft.sugadd", "ft.sugdel"].contains(&spec.name)
        {
            return;
        }
        for (at, _) in spec.keys.uses(args) {
            let key = self.key(args.at(at as usize));
            let value = self.ctx.data.peek_value(key).map(Value::of);
            let registered = value.and_then(Registered::of);
            let is_doubtful = match (spec.name, value) {
                // Redis may stop at a chunk that has pending entries.
                ("xadd" | "xtrim", Some(Value::Stream(stream))) => {
                    stream.groups().len() > 0 && (2..args.len()).any(|at| args.is(at, "ACKED"))
                }
                ("xadd" | "xtrim", _) => false,
                // The newest releases store a suggestion with a score of 0.
                ("ft.sugadd", _) => args.float(3).is_ok_and(|score| score as f32 == 0.0),
                // Redis 7 keeps the key of an emptied dictionary, and its expiry.
                ("ft.sugdel", _) => registered.is_some_and(|dictionary| dictionary.len() <= 1),
                (name, _) => (registered.zip(args.get(at as usize + 1))).is_some_and(|(document, path)| {
                    depends_on_corrections(name, document, path)
                        || depends_on_deep_paths(name, document, path)
                }),
            };
            if is_doubtful {
                self.result.doubtful_keys.note(key.bytes, spec.name.to_ascii_uppercase());
            }
        }
    }

    /// Warns of the keys that [`Self::note_doubts`] has recorded.
    pub(super) fn warn_of_doubtful_keys(&self) {
        if !self.result.doubtful_keys.named.is_empty() {
            tracing::warn!(
                "these keys may differ from the source's, because the result of their commands depends on the server that \
                 wrote the file: {}. To be sure, run BGREWRITEAOF there and take the new files",
                self.result.doubtful_keys
            );
        }
    }
}
