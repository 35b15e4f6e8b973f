//! Parses the arguments of HIGHLIGHT and SUMMARIZE.

use super::wanted::WantedWords;
use super::{Highlighter, Target};
use crate::arguments::Arguments;
use crate::definition::{FieldKind, KeyType};
use crate::query::{Filter, TextFields};
use crate::text::Language;
use crate::{Definition, Error, limits, quoted};

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Tags {
    pub(super) open: Vec<u8>,
    pub(super) close: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Summary {
    pub(super) fragments_max: usize,
    /// At least 1.
    pub(super) fragment_words: usize,
    pub(super) separator: Vec<u8>,
}

/// Each option with the fields that it applies to.
#[derive(Clone, Default)]
pub(crate) struct HighlightOptions {
    tags: Option<(Tags, TextFields)>,
    summary: Option<(Summary, TextFields)>,
}

impl HighlightOptions {
    pub(crate) fn parse_highlight(
        &mut self,
        definition: &Definition,
        arguments: &mut Arguments<'_>,
    ) -> Result<(), Error> {
        let (mut tags, mut fields) = (Tags { open: b"<b>".into(), close: b"</b>".into() }, TextFields::ALL);
        loop {
            if arguments.accept("FIELDS") {
                fields = parse_fields(definition, arguments)?;
            } else if arguments.accept("TAGS") {
                tags = Tags { open: arguments.value("TAGS")?.into(), close: arguments.value("TAGS")?.into() };
            } else {
                return set_once(&mut self.tags, (tags, fields), "HIGHLIGHT");
            }
        }
    }

    pub(crate) fn parse_summarize(
        &mut self,
        definition: &Definition,
        arguments: &mut Arguments<'_>,
    ) -> Result<(), Error> {
        let mut summary = Summary { fragments_max: 3, fragment_words: 20, separator: b"... ".into() };
        let mut fields = TextFields::ALL;
        loop {
            if arguments.accept("FIELDS") {
                fields = parse_fields(definition, arguments)?;
            } else if arguments.accept("FRAGS") {
                summary.fragments_max = limits::FRAGMENTS.check(arguments.count("FRAGS")?)?;
            } else if arguments.accept("LEN") {
                summary.fragment_words = arguments.count("LEN")?.max(1);
            } else if arguments.accept("SEPARATOR") {
                summary.separator = arguments.value("SEPARATOR")?.into();
            } else {
                return set_once(&mut self.summary, (summary, fields), "SUMMARIZE");
            }
        }
    }

    /// Returns `None` if neither option was given.
    pub(crate) fn into_highlighter(
        self,
        definition: &Definition,
        filter: &Filter,
        language: Language,
    ) -> Result<Option<Highlighter>, Error> {
        let ((tags, tagged), (summary, summarized)) = (self.tags.unzip(), self.summary.unzip());
        if tags.is_none() && summary.is_none() {
            return Ok(None);
        }
        if definition.key_type == KeyType::Json {
            return Err(Error::Unsupported("HIGHLIGHT or SUMMARIZE in an index of JSON documents"));
        }
        let mut targets: Vec<Target> = Vec::new();
        for (bit, (_, field)) in definition.text_fields().enumerate() {
            let position = targets.iter().position(|target| target.path == field.path).unwrap_or_else(|| {
                let (searched, stemmed) = (TextFields::NONE, TextFields::NONE);
                targets.push(Target {
                    path: field.path.clone(),
                    searched,
                    stemmed,
                    is_tagged: false,
                    is_summarized: false,
                });
                targets.len() - 1
            });
            let (target, this) = (&mut targets[position], TextFields(1 << bit));
            target.is_tagged |= tagged.is_some_and(|fields| fields.overlaps(this));
            target.is_summarized |= summarized.is_some_and(|fields| fields.overlaps(this));
            if field.is_searchable {
                target.searched.0 |= this.0;
                if matches!(field.kind, FieldKind::Text { is_stemmed: true, .. }) {
                    target.stemmed.0 |= this.0;
                }
            }
        }
        targets.retain(|target| target.is_tagged || target.is_summarized);
        Ok(Some(Highlighter { tags, summary, targets, words: WantedWords::of(filter, definition, language) }))
    }
}

fn set_once<T>(setting: &mut Option<T>, value: T, option: &str) -> Result<(), Error> {
    match setting.replace(value) {
        None => Ok(()),
        Some(_) => Err(Error::Invalid(format!("Duplicate {option}: name all its fields in one"))),
    }
}

/// Reads the list after FIELDS. An empty one means all. Fields of other types have no words, and are left out.
fn parse_fields(definition: &Definition, arguments: &mut Arguments<'_>) -> Result<TextFields, Error> {
    let names = arguments.list("FIELDS")?;
    limits::FIELDS.check(names.len())?;
    let mut fields = if names.is_empty() { TextFields::ALL } else { TextFields::NONE };
    for name in names {
        if !fields.add(definition, name) && definition.position(name).is_none() {
            return Err(Error::Invalid(format!(
                "No such property {}: it is not in the schema",
                quoted(name)
            )));
        }
    }
    Ok(fields)
}
