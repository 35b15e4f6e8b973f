//! Replies of FT.INFO for tests, without most statistics. Brackets enclose an array, two spaces enclose an empty
//! string, and an integer starts with a colon.

use super::{Definition, Supplement};
use crate::resp::Reply;

// Replies of Redis 7.4 with its search module.
pub(crate) const HASH: &str = "index_name a index_options [ ] index_definition [ key_type HASH prefixes [ a: b: ] \
    default_language german default_score 0.5 ] attributes [ \
    [ identifier t attribute title type TEXT WEIGHT 2 SORTABLE UNF NOSTEM ] \
    [ identifier g attribute g type TAG SEPARATOR ; CASESENSITIVE SORTABLE UNF INDEXEMPTY INDEXMISSING ] \
    [ identifier n attribute n type NUMERIC SORTABLE UNF NOINDEX ] \
    [ identifier v attribute v type VECTOR algorithm HNSW data_type FLOAT32 dim :2 distance_metric L2 M :8 \
    ef_construction :200 INDEXMISSING ] ] stopwords_list [ x y ]";
pub(crate) const JSON: &str = "index_name j index_options [ ] index_definition [ key_type JSON prefixes [  ] \
    default_score 1 ] attributes [ [ identifier $.g attribute g type TAG SEPARATOR  ] ] stopwords_list [ ]";
/// The index `products` of the snapshot that the tests of `redis_indexes` describe.
pub(crate) const PRODUCTS: &str = "index_name products index_options [ ] index_definition [ key_type HASH \
    prefixes [ p: ] filter @n>0 default_score 1 score_field s ] attributes [ \
    [ identifier t attribute title type TEXT WEIGHT 2 NOSTEM ] [ identifier g attribute g type TAG SEPARATOR , ] \
    [ identifier n attribute n type NUMERIC SORTABLE UNF ] \
    [ identifier v attribute v type VECTOR algorithm HNSW data_type FLOAT32 dim :2 distance_metric COSINE M :8 \
    ef_construction :200 ] \
    [ identifier f attribute f type VECTOR algorithm FLAT data_type FLOAT64 dim :3 distance_metric IP ] ] \
    stopwords_list [ foo ]";

/// Constructed from the source code and the documentation of Valkey's search module.
pub(crate) const VALKEY: &str = "index_name v index_definition [ key_type HASH prefixes [ ] default_score 1 ] \
    attributes [ [ identifier c attribute c user_indexed_memory :3 type TAG SEPARATOR , CASESENSITIVE 0 size 1 ] \
    [ identifier s attribute s user_indexed_memory :3 type TAG SEPARATOR ; CASESENSITIVE 1 size 1 ] \
    [ identifier n attribute n user_indexed_memory :1 type NUMERIC size 1 ] \
    [ identifier t attribute t user_indexed_memory :9 type TEXT WITH_SUFFIX_TRIE 0 NO_STEM 1 ] \
    [ identifier h attribute h user_indexed_memory :8 type VECTOR index [ capacity :10240 dimensions :2 \
    distance_metric COSINE size 1 data_type FLOAT32 algorithm [ name HNSW m :16 ef_construction :200 ef_runtime :50 ] ] ] \
    [ identifier f attribute f user_indexed_memory :8 type VECTOR index [ capacity :10240 dimensions :2 \
    distance_metric L2 size 1 data_type FLOAT32 algorithm [ name FLAT block_size :1024 ] ] ] ] \
    num_docs :1 backfill_in_progress 0 state ready punctuation ,.<>{}[]\"':;!@#$%^&*()-+=~/\\|? \
    stop_words [ x ] with_offsets 1 min_stem_size :4 language english";

fn array(words: &mut std::str::Split<'_, char>) -> Reply {
    let items = std::iter::from_fn(|| match words.next()? {
        "]" => None,
        "[" => Some(array(words)),
        word if word.starts_with(':') => Some(Reply::Integer(word[1..].parse().unwrap())),
        word => Some(Reply::Text(word.to_owned().into())),
    });
    Reply::Array(items.collect())
}

pub(crate) fn reply(text: &str) -> Reply {
    array(&mut text.split(' '))
}

pub(crate) fn definition(info: &str, supplement: Supplement<'_>) -> Definition {
    Definition::from_info(&reply(info), supplement).unwrap()
}

pub(crate) fn line(words: &[Vec<u8>]) -> String {
    String::from_utf8(words.join(&b' ')).unwrap()
}
