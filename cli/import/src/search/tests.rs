//! Tests of how replies are interpreted.

use super::recorded::{HASH, JSON, VALKEY, definition, line, reply};
use super::{Definition, Supplement, is_missing_index, name_groups, parse_synonyms};
use crate::id::Id;
use crate::resp::{self, Reply};

fn parse(info: &str) -> Definition {
    definition(info, Supplement::Nothing)
}

fn tuned() -> String {
    HASH.replace(":200", ":200 ef_runtime :200 epsilon 0.50").replace("WEIGHT 2", "WEIGHT 2 PHONETIC dm:en")
}

/// State directories have hashes of these commands, so their form must not change.
#[test]
fn recorded_replies_become_commands() {
    assert_eq!(
        line(&parse(HASH).create_command()),
        "FT.CREATE a ON HASH SCORE 0.5 PREFIX 2 a: b: LANGUAGE german STOPWORDS 2 x y SCHEMA \
         t AS title TEXT WEIGHT 2 NOSTEM SORTABLE UNF \
         g AS g TAG SEPARATOR ; CASESENSITIVE INDEXEMPTY INDEXMISSING SORTABLE n AS n NUMERIC SORTABLE NOINDEX \
         v AS v VECTOR HNSW 10 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 8 EF_CONSTRUCTION 200 INDEXMISSING"
    );
    assert_eq!(
        line(&parse(JSON).create_command()),
        "FT.CREATE j ON JSON SCORE 1 PREFIX 1  STOPWORDS 0 SCHEMA $.g AS g TAG"
    );
}

#[test]
fn reported_tuning_is_copied_and_does_not_change_the_untuned_id() {
    let command = line(&parse(&tuned()).create_command());
    assert!(command.contains("TEXT WEIGHT 2 PHONETIC dm:en NOSTEM"), "{command}");
    assert!(command.contains("HNSW 14 TYPE"), "{command}");
    assert!(command.ends_with("200 EF_RUNTIME 200 EPSILON 0.5 INDEXMISSING"), "{command}");
    assert_eq!(parse(&tuned()).untuned_id(), Id::of_index(&resp::encode(&parse(HASH).create_command())));
}

#[test]
fn only_options_that_both_servers_tell_can_differ() {
    let (tuned, silent, default) = (parse(&tuned()), parse(HASH), definition(HASH, Supplement::Defaults));
    assert_eq!([tuned.difference(&silent), silent.difference(&default)], [None, None]);
    let [ours, theirs] = tuned.difference(&default).unwrap();
    assert!(ours.contains("PHONETIC") && !theirs.contains("PHONETIC"));
    assert_eq!(tuned.alter_command(&default), None);
    assert_eq!(silent.unknown_options(), ["PHONETIC of title", "EF_RUNTIME of v", "EPSILON of v"]);
    assert_eq!(
        definition(HASH, Supplement::NoPhonetic).unknown_options(),
        ["EF_RUNTIME of v", "EPSILON of v"]
    );
    assert!(default.unknown_options().is_empty());
}

#[test]
fn an_index_that_skips_the_initial_scan_is_created_with_that_option() {
    let skipping = parse(&JSON.replace("index_options [", "index_options [ SKIPINITIALSCAN"));
    assert!(line(&skipping.create_command()).contains("SKIPINITIALSCAN SCHEMA"));
    assert_eq!(skipping.untuned_id(), parse(JSON).id());
    assert_eq!(skipping.difference(&parse(JSON)), None);
    let scanning = definition(JSON, Supplement::Defaults);
    assert!(skipping.difference(&scanning).is_some() && skipping.alter_command(&scanning).is_none());
}

#[test]
fn phonetic_can_be_removed_for_a_target_that_lacks_it() {
    let mut index = parse(&tuned());
    assert_eq!(index.remove_phonetic(), ["title"]);
    assert!(!line(&index.create_command()).contains("PHONETIC"));
}

#[test]
fn the_form_of_a_reply_does_not_change_the_definition() {
    for (old, new) in [("0.5", "0.50 indexes_all false"), (":200", ":200 ef_runtime :10"), ("x y", "y x")] {
        assert_eq!(parse(&HASH.replace(old, new)).create_command(), parse(HASH).create_command(), "{new}");
    }
}

#[test]
fn unknown_and_missing_options_are_named() {
    for (info, old, new, named) in [
        (HASH, "NOSTEM", "NEW", "`NEW`"),
        (HASH, "0.5", "0.5 new 1", "`new`"),
        (HASH, "algorithm HNSW ", "", "`algorithm`"),
        (VALKEY, "m :16", "m :16 new 1", "`new`"),
    ] {
        let error = Definition::from_info(&reply(&info.replace(old, new)), Supplement::Nothing).unwrap_err();
        assert!(error.to_string().contains(named), "{named}");
    }
}

#[test]
fn only_added_fields_are_an_alteration() {
    let longer = JSON.replace("] ]", "] [ identifier $.n attribute n type NUMERIC ] ]");
    let [old, new, other] = [JSON, &longer, &longer.replace("score 1", "score 0")].map(parse);
    assert_eq!(line(&new.alter_command(&old).unwrap()), "FT.ALTER j SCHEMA ADD $.n AS n NUMERIC");
    assert_eq!([old.alter_command(&new), other.alter_command(&old)], [None, None]);
    assert_eq!(new.difference(&old).unwrap(), ["$.n AS n NUMERIC", "no more fields"]);
}

#[test]
fn an_index_of_valkey_has_the_form_that_capstan_reports() {
    let index = parse(VALKEY);
    assert_eq!(
        line(&index.create_command()),
        "FT.CREATE v ON HASH SCORE 1 PREFIX 1  STOPWORDS 1 x SCHEMA c AS c TAG SEPARATOR , \
         s AS s TAG SEPARATOR ; CASESENSITIVE n AS n NUMERIC t AS t TEXT WEIGHT 1 NOSTEM \
         h AS h VECTOR HNSW 12 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE M 16 EF_CONSTRUCTION 200 EF_RUNTIME 50 \
         f AS f VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
    );
    assert!(index.unknown_options().is_empty() && index.foreign_options.is_empty());
    let custom = parse(&VALKEY.replace(",.<>", "").replace("size :4", "size :6"));
    assert_eq!(custom.foreign_options, ["PUNCTUATION", "MINSTEMSIZE"]);
}

#[test]
fn each_server_s_words_for_a_missing_index_are_known() {
    let is_missing = |why: &str| is_missing_index(&Reply::Error(why.into()));
    assert!(
        ["Unknown index name", "i: no such index", "Index with name 'i' not found"]
            .into_iter()
            .all(is_missing)
    );
    assert!(!is_missing("NOPERM User u has no permissions to run the 'FT.INFO' command"));
}

#[test]
fn synonyms_are_pairs_of_a_group_and_a_term() {
    let synonyms = parse_synonyms(&reply("boot [ G2 ] shoe [ g1 G2 ] Über [ g1 ]"));
    let pairs = synonyms.iter().map(|(group, term)| line(&[group.clone(), term.clone()]));
    assert_eq!(Vec::from_iter(pairs), ["G2 boot", "G2 shoe", "g1 shoe", "g1 über"]);
    assert_eq!(name_groups(synonyms.iter()), "G2, g1");
}
