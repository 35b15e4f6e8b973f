//! Parses the arguments of FT.CREATE.

use super::key_options::{KeyOptions, UnresolvedOptions};
use super::{
    Definition, ELEMENT_TYPES, Field, FieldKind, HNSW_DEFAULTS, KeyType, METRICS, Sortable, Synonyms,
    VectorOptions,
};
use crate::arguments::{Arguments, bad_value, unknown};
use crate::error::{Error, quoted};
use crate::limits::{self, FACTOR_MAX};
use crate::text::{Language, STOP_WORDS, lower_case};
use capstan_distance::Space;

const UNSUPPORTED_OPTIONS: &[&str] = &["INDEXALL", "TEMPORARY"];
const PHONETIC_MATCHERS: [&str; 4] = ["dm:en", "dm:es", "dm:fr", "dm:pt"];

impl Definition {
    /// Parses the arguments after the name of the index.
    pub fn parse(arguments: &[&[u8]]) -> Result<Self, Error> {
        let mut arguments = Arguments::with_size_limit(arguments, limits::DEFINITION_BYTES)?;
        let mut definition = Self {
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            default_score: 1.0,
            stop_words: STOP_WORDS.split(' ').map(Vec::from).collect(),
            language: Language::ENGLISH,
            fields: Vec::new(),
            key_options: KeyOptions::default(),
            has_skip_option: false,
            synonyms: Synonyms::default(),
        };
        let mut key_options = UnresolvedOptions::default();
        while !arguments.accept("SCHEMA") {
            definition.parse_option(&mut arguments, &mut key_options)?;
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Vec::new());
        }
        definition = definition.with_fields(arguments.0)?;
        definition.key_options = key_options.resolve(&definition)?;
        Ok(definition)
    }

    /// Adds the fields in `arguments`, as FT.ALTER does.
    pub fn with_fields(mut self, arguments: &[&[u8]]) -> Result<Self, Error> {
        let mut arguments = Arguments::with_size_limit(arguments, limits::DEFINITION_BYTES)?;
        let count_before = self.fields.len();
        while self.fields.len() == count_before || !arguments.0.is_empty() {
            let field = parse_field(&mut arguments, self.key_type)?;
            if self.position(&field.name).is_some() {
                return Err(Error::Invalid(format!("Duplicate field in schema - {}", quoted(&field.name))));
            }
            self.fields.push(field);
            limits::FIELDS.check(self.fields.len())?;
        }
        limits::TEXT_FIELDS.check(self.text_fields().count())?;
        Ok(self)
    }

    fn parse_option<'a>(
        &mut self,
        arguments: &mut Arguments<'a>,
        key_options: &mut UnresolvedOptions<'a>,
    ) -> Result<(), Error> {
        arguments.refuse(UNSUPPORTED_OPTIONS)?;
        let option = arguments.value("SCHEMA")?;
        match &option.to_ascii_uppercase()[..] {
            b"ON" => {
                self.key_type = arguments.choice("ON", &[("HASH", KeyType::Hash), ("JSON", KeyType::Json)])?
            }
            b"PREFIX" => self.prefixes = arguments.list("PREFIX")?.iter().copied().map(Vec::from).collect(),
            b"SCORE" => self.default_score = arguments.number("SCORE", 0.0..=1.0)?,
            b"LANGUAGE" => self.language = Language::parse(arguments)?,
            b"STOPWORDS" => {
                self.stop_words = arguments.list("STOPWORDS")?.iter().copied().map(lower_case).collect()
            }
            b"FILTER" => key_options.filter = Some(arguments.value("FILTER")?),
            b"SCORE_FIELD" => key_options.score_field = Some(arguments.value("SCORE_FIELD")?),
            b"LANGUAGE_FIELD" => key_options.language_field = Some(arguments.value("LANGUAGE_FIELD")?),
            b"PAYLOAD_FIELD" => key_options.payload_field = Some(arguments.value("PAYLOAD_FIELD")?),
            b"SKIPINITIALSCAN" => self.has_skip_option = true,
            // These choose among Redis' encodings of an index.
            b"MAXTEXTFIELDS" | b"NOFIELDS" | b"NOFREQS" | b"NOHL" | b"NOOFFSETS" => {}
            _ => return Err(unknown(option)),
        }
        Ok(())
    }
}

fn parse_field(arguments: &mut Arguments<'_>, key_type: KeyType) -> Result<Field, Error> {
    let path = arguments.value("SCHEMA")?;
    let name = if arguments.accept("AS") { arguments.value("AS")? } else { path };
    arguments.refuse(&["GEOSHAPE"])?;
    let subject = format!("the type of field {}", quoted(name));
    let type_name = arguments.value(&subject)?;
    let kind = match &type_name.to_ascii_uppercase()[..] {
        b"TAG" => FieldKind::Tag {
            separator: (key_type == KeyType::Hash).then_some(b','),
            is_case_sensitive: false,
        },
        b"NUMERIC" => FieldKind::Numeric,
        b"GEO" => FieldKind::Geo,
        b"TEXT" => FieldKind::Text { weight: 1.0, is_stemmed: true },
        b"VECTOR" => FieldKind::Vector(parse_vector_options(arguments)?),
        _ => return Err(bad_value(&subject, "TAG, NUMERIC, TEXT, GEO or VECTOR", type_name)),
    };
    let mut field = Field {
        path: path.to_vec(),
        name: name.to_vec(),
        kind,
        sortable: Sortable::No,
        is_searchable: true,
        indexes_missing: false,
        indexes_empty: false,
        has_suffix_option: false,
        phonetic_matcher: None,
    };
    // As in Redis, the options of the type come first. So `TEXT SORTABLE weight NUMERIC` starts a new field.
    while accept_type_option(arguments, &mut field)? {}
    let is_vector = matches!(kind, FieldKind::Vector(_));
    loop {
        if arguments.accept("INDEXMISSING") {
            field.indexes_missing = true;
        } else if matches!(kind, FieldKind::Tag { .. } | FieldKind::Text { .. })
            && arguments.accept("INDEXEMPTY")
        {
            field.indexes_empty = true;
        } else if !is_vector && arguments.accept("SORTABLE") {
            let keeps_case = arguments.accept("UNF")
                || key_type == KeyType::Json
                || matches!(field.kind, FieldKind::Tag { is_case_sensitive: true, .. });
            field.sortable = if keeps_case { Sortable::Unchanged } else { Sortable::LowerCase };
        } else if arguments.accept("NOINDEX") {
            if is_vector {
                return Err(Error::Unsupported("NOINDEX on a VECTOR field"));
            }
            field.is_searchable = false;
        } else {
            return Ok(field);
        }
    }
}

/// Reads the next option if it belongs to the type of `field`, and returns whether it did.
fn accept_type_option(arguments: &mut Arguments<'_>, field: &mut Field) -> Result<bool, Error> {
    match &mut field.kind {
        FieldKind::Tag { separator, .. } if arguments.accept("SEPARATOR") => {
            match arguments.value("SEPARATOR")? {
                [byte] => *separator = Some(*byte),
                other => return Err(bad_value("SEPARATOR", "a single ASCII character", other)),
            }
        }
        FieldKind::Tag { is_case_sensitive, .. } if arguments.accept("CASESENSITIVE") => {
            *is_case_sensitive = true
        }
        FieldKind::Text { weight, .. } if arguments.accept("WEIGHT") => {
            *weight = arguments.number("WEIGHT", 0.0..=FACTOR_MAX)?
        }
        FieldKind::Text { is_stemmed, .. } if arguments.accept("NOSTEM") => *is_stemmed = false,
        FieldKind::Text { .. } if arguments.accept("PHONETIC") => {
            field.phonetic_matcher =
                Some(arguments.choice("PHONETIC", &PHONETIC_MATCHERS.map(|name| (name, name)))?)
        }
        FieldKind::Tag { .. } | FieldKind::Text { .. } if arguments.accept("WITHSUFFIXTRIE") => {
            field.has_suffix_option = true
        }
        FieldKind::Tag { .. } | FieldKind::Text { .. } if arguments.accept("INDEXEMPTY") => {
            field.indexes_empty = true
        }
        _ if arguments.accept("INDEXMISSING") => field.indexes_missing = true,
        _ => return Ok(false),
    }
    Ok(true)
}

fn parse_vector_options(arguments: &mut Arguments<'_>) -> Result<VectorOptions, Error> {
    arguments.refuse(&["SVS-VAMANA"])?;
    let mut hnsw = arguments.choice("VECTOR", &[("FLAT", None), ("HNSW", Some(HNSW_DEFAULTS))])?;
    let mut options = Arguments(arguments.list("VECTOR")?);
    let (mut element_type, mut dimensions, mut metric) = (None, None, None);
    while let Some(option) = options.next() {
        match (&option.to_ascii_uppercase()[..], &mut hnsw) {
            (b"TYPE", _) => element_type = Some(options.choice("TYPE", ELEMENT_TYPES)?),
            (b"DIM", _) => dimensions = Some(limits::DIMENSIONS.check(options.positive("DIM")?)?),
            (b"DISTANCE_METRIC", _) => metric = Some(options.choice("DISTANCE_METRIC", METRICS)?),
            (b"INITIAL_CAP", _) => _ = options.count("INITIAL_CAP")?,
            (b"BLOCK_SIZE", _) => _ = options.positive("BLOCK_SIZE")?,
            (b"M", Some(hnsw)) => hnsw.m = limits::LINKS.check(options.positive("M")?)?,
            (b"EF_CONSTRUCTION", Some(hnsw)) => {
                hnsw.ef_construction = limits::LINK_CANDIDATES.check(options.positive("EF_CONSTRUCTION")?)?
            }
            (b"EF_RUNTIME", Some(hnsw)) => hnsw.ef_runtime = options.positive("EF_RUNTIME")?,
            (b"EPSILON", Some(hnsw)) => hnsw.epsilon = options.number("EPSILON", 0.0..=FACTOR_MAX)?,
            _ => return Err(unknown(option)),
        }
    }
    match (element_type, dimensions, metric) {
        (Some(element_type), Some(dimensions), Some(metric)) => {
            Ok(VectorOptions { space: Space { element_type, dimensions, metric }, hnsw })
        }
        _ => Err(Error::Invalid(
            "Missing mandatory parameter: VECTOR needs TYPE, DIM and DISTANCE_METRIC".into(),
        )),
    }
}
