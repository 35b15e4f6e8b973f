//! Fuzz targets for definitions, queries, options and the text of documents.

use super::Fixture;
use crate::text::Language;
use crate::{Definition, Error};

/// Keeps an ordinary test run short.
const ITERATIONS: usize = 2000;

/// Turns most bytes into one of the words in `tokens`, so that random input gets deep into a parser.
fn expand<'a>(bytes: &'a [u8], tokens: &'a str) -> Vec<&'a [u8]> {
    let tokens = super::words(tokens);
    let pieces = bytes.as_chunks().0.iter().map(|[choice, byte]| match choice {
        ..224 => tokens[usize::from(*byte) % tokens.len()],
        _ => std::slice::from_ref(byte),
    });
    pieces.collect()
}

#[test]
fn search_queries() {
    const TOKENS: &str = r#"red the é 1 .5 e , ( ) | - * " \ @title: @tags:{ } @price:[ ] @price <= $origin inf
        =>[KNN,2@place$origin @place:[VECTOR_RANGE,4$origin] =>{ $yield_distance_as: ,AS, @tags:{sale} (hat)
        ~ =>{$weight:2} ismissing("#;
    let shop = std::panic::AssertUnwindSafe(Fixture::shop());
    bolero::check!().with_iterations(ITERATIONS).with_max_len(32).for_each(|bytes: &[u8]| {
        let query = expand(bytes, TOKENS).concat();
        for options in ["DIALECT 1", "DIALECT 2"] {
            match shop.search(&query, options) {
                Ok(page) => assert_eq!(page.total, page.hits.len()),
                Err(Error::Syntax { offset, .. }) if offset > query.len() => panic!("offset {offset}"),
                Err(error) => assert!(!error.to_string().contains(char::is_control)),
            }
        }
    });
}

#[test]
fn search_options() {
    const TOKENS: &str = "0 1 2 18446744073709551615 (1 LIMIT RETURN AS SORTBY DESC PARAMS INKEYS INFIELDS FILTER price title tags";
    let shop = std::panic::AssertUnwindSafe(Fixture::shop());
    bolero::check!().with_iterations(ITERATIONS).with_max_len(16).for_each(|bytes: &[u8]| {
        let page = shop.search("red", &String::from_utf8_lossy(&expand(bytes, TOKENS).join(&b' ')));
        page.iter().for_each(|page| assert!(page.hits.len() <= page.total && page.total <= 3));
    });
}

#[test]
fn search_definitions() {
    const TOKENS: &str =
        "0 1 2 SCHEMA PREFIX STOPWORDS AS TAG TEXT NUMERIC SORTABLE SEPARATOR WEIGHT DIM M L2";
    bolero::check!().with_iterations(ITERATIONS).with_max_len(16).for_each(|bytes: &[u8]| {
        for start in ["", "SCHEMA a", "SCHEMA a VECTOR HNSW 6 TYPE FLOAT32 DISTANCE_METRIC"] {
            let definition = Definition::parse(&[super::words(start), expand(bytes, TOKENS)].concat());
            definition.iter().for_each(|definition| assert!(!definition.fields().is_empty()));
        }
    });
}

#[test]
fn search_documents_in_every_language() {
    const TOKENS: &str =
        r"a e i y s n r t l m d k ing en é ä ß ı İ ü ő ã ș и я ть ся ال و ة ي ன் கள் வ ை Σ \ \' ,";
    bolero::check!().with_iterations(ITERATIONS).with_max_len(64).for_each(|bytes: &[u8]| {
        let [language, text @ ..] = bytes else { return };
        let (language, _) = Language::ALL[usize::from(*language) % Language::ALL.len()];
        let mut fixture = Fixture::new(&format!("LANGUAGE {language} SCHEMA a TEXT SORTABLE a AS b TAG"));
        fixture.set("key", &[("a", &expand(text, TOKENS).concat())]).unwrap();
        assert!(fixture.index.remove(b"key"));
        assert_eq!(fixture.index.memory_bytes(), 0);
    });
}

#[test]
fn search_aggregations() {
    const STEPS: &str = "LOAD,1,__key LOAD,* GROUPBY,0 GROUPBY,1,title GROUPBY,2,x,price REDUCE,SUM,1,x,AS,x \
        REDUCE,FIRST_VALUE,3,x,BY,price REDUCE,QUANTILE,2,price,1 REDUCE,TOLIST,1,x SORTBY,1,x SORTBY,2,title,DESC \
        LIMIT,1,2 LIMIT,0,0 LIMIT,9,1 APPLY,@price,AS,x APPLY,split(@title),AS,x FILTER,@x ADDSCORES 1";
    const EXPRESSION: &str = r"@price @title @ 1 1e '%s' ' \ NULL + - / ^ == && ! ( ) , substr(@title, split( format( geodistance(";
    let shop = std::panic::AssertUnwindSafe([Fixture::shop(), Fixture::shop()]);
    bolero::check!().with_iterations(ITERATIONS).with_max_len(16).for_each(|bytes: &[u8]| {
        let steps = String::from_utf8_lossy(&expand(bytes, STEPS).join(&b',')).replace(',', " ");
        let apply = format!("APPLY {}", String::from_utf8_lossy(&expand(bytes, EXPRESSION).concat()));
        for (query, pipeline) in [("*", &steps), ("*=>[KNN 3 @place $origin]", &steps), ("*", &apply)] {
            let error = super::aggregations::run(&*shop, query, pipeline).err();
            assert!(error.is_none_or(|error| !error.to_string().contains(char::is_control)));
        }
    });
}
