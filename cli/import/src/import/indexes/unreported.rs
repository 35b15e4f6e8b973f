//! Collects what a source has in its snapshots and its replication stream, but tells no command: aliases, and some
//! options of indexes. Does no I/O.
//!
//! It is saved with the positions in the streams, because a resumed run gets no snapshot. It may be ahead of
//! those positions: observing the same commands again has the same result.

use super::arguments::Arguments;
use crate::import::snapshot::SavedIndexes;
use crate::search::{DEFAULT_EPSILON, FieldOptions, PHONETIC_MATCHER};
use capstan_node_store::rdb::redis_indexes::{Field, Hnsw, Index, Vector};
use capstan_proto::search_index::IndexRow;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::import) struct Unreported {
    /// The names that are or were aliases at the source. FT.INFO tells what each stands for now.
    pub(super) aliases: BTreeSet<Vec<u8>>,
    /// By escaped name.
    indexes: BTreeMap<String, UnreportedIndex>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnreportedIndex {
    /// Whether the index was in a snapshot or was created afterwards, so that none of its aliases was missed.
    pub(super) are_aliases_known: bool,
    pub(super) is_temporary: bool,
    /// `None` if it is unknown.
    pub(super) skips_initial_scan: Option<bool>,
    /// By escaped name.
    pub(super) fields: BTreeMap<String, FieldOptions>,
}

fn escaped(name: &[u8]) -> String {
    name.escape_ascii().to_string()
}

impl Unreported {
    pub(super) fn index(&self, name: &[u8]) -> Option<&UnreportedIndex> {
        self.indexes.get(&escaped(name))
    }

    /// Forgets the options of all indexes, because changes of them may have been missed.
    pub(in crate::import) fn forget_indexes(&mut self) {
        self.indexes.clear();
    }

    /// Takes in the indexes of a snapshot.
    pub(in crate::import) fn add_snapshot(&mut self, indexes: SavedIndexes) {
        match indexes {
            SavedIndexes::Redis(indexes) => self.add_redis_indexes(indexes),
            SavedIndexes::Capstan(catalog) => catalog.iter().for_each(|row| self.add_capstan_index(row)),
        }
    }

    fn add_capstan_index(&mut self, row: &IndexRow) {
        let mut index = UnreportedIndex { are_aliases_known: true, ..UnreportedIndex::default() };
        for (position, part) in row.parts.iter().enumerate() {
            let words = Vec::from_iter(part.iter().map(Vec::as_slice));
            let mut arguments = Arguments(&words);
            // The first part is from FT.CREATE, and the others have only fields.
            if position == 0 {
                let Some(options) = arguments.read_index_options() else { continue };
                index.skips_initial_scan = Some(options.skips_initial_scan);
            }
            index.fields.extend(arguments.read_fields());
        }
        self.indexes.insert(escaped(row.name.as_bytes()), index);
        self.aliases.extend(row.aliases.iter().map(|alias| alias.as_bytes().to_vec()));
    }

    fn add_redis_indexes(&mut self, indexes: Vec<Index>) {
        for Index { name, is_temporary, skips_initial_scan, fields, aliases } in indexes {
            let fields = fields.iter().map(|field| (escaped(&field.name), options_of(field))).collect();
            let skips_initial_scan = Some(skips_initial_scan);
            let index = UnreportedIndex { are_aliases_known: true, is_temporary, skips_initial_scan, fields };
            self.indexes.insert(escaped(&name), index);
            self.aliases.extend(aliases);
        }
    }

    /// Takes in a command of a replication stream that changes indexes or aliases.
    pub(in crate::import) fn observe(&mut self, words: &[&[u8]]) {
        let [command, name, rest @ ..] = words else { return };
        let (command, mut arguments) = (command.to_ascii_uppercase(), Arguments(rest));
        // Replicated forms have underscores and suffixes, as `_FT._CREATEIFNX` has.
        let verb = command.rsplit(|byte| b"._".contains(byte)).next().unwrap_or_default();
        if verb.starts_with(b"ALIAS") {
            self.aliases.insert(name.to_vec());
        } else if verb.starts_with(b"DROP") {
            self.indexes.remove(&escaped(name));
        } else if verb.starts_with(b"CREATE") {
            let options = arguments.read_index_options();
            let index = UnreportedIndex {
                are_aliases_known: true,
                is_temporary: options.is_some_and(|options| options.is_temporary),
                skips_initial_scan: options.map(|options| options.skips_initial_scan),
                fields: arguments.read_fields(),
            };
            self.indexes.insert(escaped(name), index);
        } else if verb.starts_with(b"ALTER")
            && arguments.read_index_options().is_some()
            && arguments.accept(&["ADD"])
        {
            self.indexes.entry(escaped(name)).or_default().fields.extend(arguments.read_fields());
        }
    }
}

fn options_of(field: &Field) -> FieldOptions {
    let mut options = vec![("PHONETIC", if field.is_phonetic { PHONETIC_MATCHER } else { "" }.to_owned())];
    if let Some(Vector { element_type, dimensions, metric, hnsw }) = field.vector {
        options.extend([
            ("algorithm", hnsw.map_or("FLAT", |_| "HNSW").into()),
            ("data_type", element_type.into()),
            ("dim", dimensions.to_string()),
            ("distance_metric", metric.into()),
        ]);
        if let Some(Hnsw { m, ef_construction, ef_runtime, epsilon }) = hnsw {
            let counts = [("M", m), ("ef_construction", ef_construction), ("ef_runtime", ef_runtime)];
            options.extend(counts.map(|(name, count)| (name, count.to_string())));
            let text =
                |epsilon: f64| if epsilon > 0.0 { epsilon.to_string() } else { DEFAULT_EPSILON.into() };
            options.extend(epsilon.map(|epsilon| ("epsilon", text(epsilon))));
        }
    }
    options.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::snapshot;
    use crate::search::recorded::{PRODUCTS, definition, line};
    use crate::search::{Definition, Supplement};

    const SNAPSHOT: &str = "../../node/store/src/rdb/redis_indexes/redis-stack-7.4.rdb";

    fn from_snapshot() -> Unreported {
        let mut unreported = Unreported::default();
        unreported.add_snapshot(snapshot::search_indexes(SNAPSHOT.as_ref()).unwrap());
        unreported
    }

    fn observe(unreported: &mut Unreported, command: &str) {
        unreported.observe(&Vec::from_iter(command.split(' ').map(str::as_bytes)));
    }

    fn products(unreported: &Unreported, info: &str) -> Definition {
        definition(info, Supplement::Fields(&unreported.index(b"products").unwrap().fields))
    }

    #[test]
    fn a_snapshot_tells_aliases_and_options_also_to_a_resumed_run() {
        let saved: Unreported =
            serde_json::from_slice(&serde_json::to_vec(&from_snapshot()).unwrap()).unwrap();
        assert_eq!(line(&Vec::from_iter(saved.aliases.clone())), "people shop store");
        assert!(saved.index(b"users").is_some_and(|users| users.is_temporary && users.are_aliases_known));
        let index = products(&saved, PRODUCTS);
        assert_eq!(
            line(&index.create_command()),
            "FT.CREATE products ON HASH SCORE 1 PREFIX 1 p: FILTER @n>0 SCORE_FIELD s STOPWORDS 1 foo SCHEMA \
             t AS title TEXT WEIGHT 2 PHONETIC dm:en NOSTEM g AS g TAG SEPARATOR , n AS n NUMERIC SORTABLE \
             v AS v VECTOR HNSW 12 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE M 8 EF_CONSTRUCTION 200 EF_RUNTIME 200 \
             f AS f VECTOR FLAT 6 TYPE FLOAT64 DIM 3 DISTANCE_METRIC IP"
        );
        assert_eq!(index.unknown_options(), ["EPSILON of v"]);
    }

    #[test]
    fn a_snapshot_has_the_vector_options_that_search_2_6_does_not_report() {
        let (start, _) = PRODUCTS.split_once(" algorithm").unwrap();
        let old_info = format!("{start} ] [ identifier f attribute f type VECTOR ] ] stopwords_list [ foo ]");
        assert_eq!(products(&from_snapshot(), &old_info), products(&from_snapshot(), PRODUCTS));
    }

    #[test]
    fn a_snapshot_of_capstan_tells_aliases_and_tuning() {
        let parts = [
            "PREFIX 1 p: SCHEMA t AS title TEXT",
            "v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE EF_RUNTIME 50",
        ];
        let parts = parts.map(|part| part.split(' ').map(Vec::from).collect()).into();
        let mut unreported = Unreported::default();
        unreported.add_capstan_index(&IndexRow {
            name: "products".into(),
            parts,
            aliases: ["shop".into()].into(),
            ..IndexRow::default()
        });
        let index = products(&unreported, PRODUCTS);
        assert!(
            line(&index.create_command()).contains("EF_RUNTIME 50") && index.unknown_options().is_empty()
        );
        assert!(unreported.aliases.contains(&b"shop"[..]));
    }

    #[test]
    fn the_stream_tells_the_options_of_new_indexes_and_fields() {
        let mut unreported = Unreported::default();
        for command in [
            "FT._CREATEIFNX products PREFIX 2 SCHEMA TEMPORARY FILTER schema NOHL SCHEMA g TAG SEPARATOR , SORTABLE \
             t AS title text NOSTEM phonetic dm:fr SORTABLE weight NUMERIC",
            "_FT._ALTERIFNX products SKIPINITIALSCAN SCHEMA ADD v VECTOR hnsw 8 type float32 DIM 2 \
             DISTANCE_METRIC COSINE epsilon 0.50",
            "FT._ALIASADDIFNX shop products",
        ] {
            observe(&mut unreported, command);
        }
        let index = products(&unreported, PRODUCTS);
        let command = line(&index.create_command());
        assert!(command.contains("PHONETIC dm:en") && command.contains("200 EPSILON 0.5 f"), "{command}");
        assert!(index.unknown_options().is_empty());
        assert!(
            unreported.aliases.contains(&b"shop"[..]) && !unreported.index(b"products").unwrap().is_temporary
        );
        observe(&mut unreported, "FT._DROPINDEXIFX products _FORCEKEEPDOCS");
        assert_eq!(unreported.index(b"products"), None);
        observe(&mut unreported, "FT.CREATE products TEMPORARY 5 SCHEMA v VECTOR HNSW 99 TYPE");
        assert!(unreported.index(b"products").is_some_and(|it| it.is_temporary && it.fields.is_empty()));
    }

    #[test]
    fn only_the_creation_of_an_index_tells_whether_it_skipped_the_existing_keys() {
        for (command, expected) in [
            ("FT._CREATEIFNX products SKIPINITIALSCAN SCHEMA t TEXT", Some(true)),
            ("FT._CREATEIFNX products PREFIX 1 SKIPINITIALSCAN SCHEMA t TEXT", Some(false)),
            ("FT.ALTER products SKIPINITIALSCAN SCHEMA ADD t TEXT", None),
        ] {
            let mut unreported = Unreported::default();
            observe(&mut unreported, command);
            assert_eq!(unreported.index(b"products").unwrap().skips_initial_scan, expected, "{command}");
        }
    }

    #[test]
    fn an_altered_index_that_no_snapshot_had_may_have_unknown_aliases() {
        let mut unreported = Unreported::default();
        observe(&mut unreported, "FT.ALTER products SCHEMA ADD title TEXT");
        assert!(!unreported.index(b"products").unwrap().are_aliases_known);
        assert_eq!(products(&unreported, PRODUCTS).unknown_options(), ["EF_RUNTIME of v", "EPSILON of v"]);
    }
}
