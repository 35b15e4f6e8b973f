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
        ~ =>{$weight:2} ismissing( % %% %rad% %%é%% =>{$slop:1} =>{$inorder:true} =>{$phonetic:false}"#;
    let shop = std::panic::AssertUnwindSafe(Fixture::shop());
    bolero::check!().with_iterations(ITERATIONS).with_max_len(32).for_each(|bytes: &[u8]| {
        let query = expand(bytes, TOKENS).concat();
        for options in ["DIALECT 1", "DIALECT 2", "DIALECT 2 SLOP 0"] {
            let lines = shop.request(&query, options).and_then(|request| request.explain(&shop.definition));
            assert!(lines.iter().flatten().all(|line| !line.contains(char::is_control)));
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
    const TOKENS: &str = "0 1 2 18446744073709551615 (1 LIMIT RETURN AS SORTBY DESC PARAMS INKEYS INFIELDS FILTER SLOP INORDER WITHPAYLOADS price title tags";
    let shop = std::panic::AssertUnwindSafe(Fixture::shop());
    bolero::check!().with_iterations(ITERATIONS).with_max_len(16).for_each(|bytes: &[u8]| {
        let page = shop.search("red", &String::from_utf8_lossy(&expand(bytes, TOKENS).join(&b' ')));
        page.iter().for_each(|page| assert!(page.hits.len() <= page.total && page.total <= 3));
    });
}

#[test]
fn search_definitions() {
    const TOKENS: &str = "0 1 2 SCHEMA PREFIX STOPWORDS AS TAG TEXT NUMERIC SORTABLE SEPARATOR WEIGHT DIM M L2 FILTER @a>1 SCORE_FIELD PAYLOAD_FIELD PHONETIC dm:en";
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
        let mut fixture = Fixture::new(&format!(
            "LANGUAGE {language} LANGUAGE_FIELD language SCHEMA a TEXT PHONETIC dm:en SORTABLE a AS b TAG"
        ));
        let (of_key, _) = Language::ALL[text.len() % Language::ALL.len()];
        fixture.set("key", &[("a", &expand(text, TOKENS).concat())]).unwrap();
        fixture
            .set("key", &[("a", &expand(text, TOKENS).concat()), ("language", of_key.as_bytes())])
            .unwrap();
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

#[test]
fn search_hybrids() {
    const TOKENS: &str = "KNN,2,K,2 RANGE,2,RADIUS,4 FILTER,hat FILTER,@__score COMBINE,RRF COMBINE,LINEAR,2,ALPHA,0 2,WINDOW,1 \
        YIELD_SCORE_AS,x YIELD_SCORE_AS,__key LOAD,1,size LOAD,* GROUPBY,1,x SORTBY,1,x APPLY,1,AS,__score LIMIT,1,2 0 1";
    let shards = std::panic::AssertUnwindSafe(super::hybrid::shards(2));
    bolero::check!().with_iterations(ITERATIONS).with_max_len(12).for_each(|bytes: &[u8]| {
        let clauses = String::from_utf8_lossy(&expand(bytes, TOKENS).join(&b',')).replace(',', " ");
        let error = super::hybrid::run_on(&shards, &format!("SEARCH hat VSIM @place $zero {clauses}")).err();
        assert!(error.is_none_or(|error| !error.to_string().contains(char::is_control)));
    });
}

#[test]
fn search_time_formats() {
    const FORMAT: &str =
        "% %_ %^ %- %0 %255 %E 9 : . Y y G g C m d j U V u H I p s z Z c F T b a %Y %m %d %s %z";
    const TEXT: &str = "0 1 12 31 60 366 9999 253402207200 - + : Z PM Mar Tue é";
    let shop = std::panic::AssertUnwindSafe([Fixture::shop()]);
    bolero::check!().with_iterations(ITERATIONS).with_max_len(32).for_each(|bytes: &[u8]| {
        let Some((seconds, rest)) = bytes.split_first_chunk() else { return };
        let seconds = (i64::from(i32::from_le_bytes(*seconds)) * 200).to_string();
        let (format, text) = rest.split_at(rest.len() / 2);
        let [format, text] = [expand(format, FORMAT), expand(text, TEXT)]
            .map(|pieces| Vec::from_iter(pieces.concat().into_iter().filter(|byte| !br"'\".contains(byte))));
        let written = [b"timefmt(", seconds.as_bytes(), b",'", &format, b"')"].concat();
        for text in [written, [b"'", &text[..], b"'"].concat()] {
            let parsed = [b"parsetime(", &text[..], b",'", &format, b"')"].concat();
            super::aggregations::run_arguments(&*shop, "green", vec![b"APPLY", &parsed]).unwrap();
        }
    });
}

#[test]
fn search_highlights() {
    const TEXT: &str = r"red Red hats the é İ \ , , , . -";
    bolero::check!().with_iterations(ITERATIONS).with_max_len(64).for_each(|bytes: &[u8]| {
        let [len, fragments, text @ ..] = bytes else { return };
        let mut text = expand(text, TEXT).concat();
        text.retain(|byte| !b"[]|".contains(byte));
        let without_marks = |options: &str| {
            let options = format!("RETURN 1 text HIGHLIGHT TAGS [ ] {options}");
            let mut shown = super::highlights::shown(&text, "red | hat* | %è%", &options).unwrap().concat();
            shown.retain(|byte| !b"[]|".contains(byte));
            shown
        };
        assert_eq!(without_marks(""), text);
        let summary =
            without_marks(&format!("SUMMARIZE LEN {} FRAGS {} SEPARATOR |", len % 8, fragments % 4));
        assert!(summary.len() <= text.len());
    });
}
