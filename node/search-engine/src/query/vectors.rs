//! Parses KNN and VECTOR_RANGE clauses, and the attributes in `=>{...}`.

use super::parser::Parser;
use super::tokens::{Token, unescape};
use super::{Filter, Knn, Proximity, QueryVector, TermPart};
use crate::arguments::{Arguments, is_keyword, unknown};
use crate::definition::{FieldKind, VectorOptions};
use crate::error::{Error, quoted};
use crate::limits;

/// The attributes that are not options of a vector.
#[derive(Default)]
pub(super) struct Attributes {
    pub(super) weight: Option<f64>,
    pub(super) proximity: Proximity,
    pub(super) is_phonetic: Option<bool>,
}

const BOOLEANS: [(&str, bool); 4] = [("true", true), ("false", false), ("1", true), ("0", false)];

impl QueryVector {
    /// Prepares `bytes` for the VECTOR field at position `field`, which has `name` and `options`.
    pub(crate) fn new(
        field: usize,
        name: &[u8],
        options: VectorOptions,
        bytes: &[u8],
    ) -> Result<Self, Error> {
        let invalid = |expected| {
            Error::Invalid(format!("Invalid query vector for {}: expected {expected}", quoted(name)))
        };
        Ok(Self {
            field,
            prepared: options.space.prepare(bytes).map_err(invalid)?,
            radius: f64::INFINITY,
            is_exact: false,
            ef: options.hnsw.map_or(0, |hnsw| hnsw.ef_runtime),
            epsilon: options.hnsw.map_or(0.0, |hnsw| hnsw.epsilon),
            distance_name: None,
        })
    }
}

impl Parser<'_> {
    /// Parses `[KNN k @field $vector ...]` and its attributes.
    pub(super) fn knn(&mut self) -> Result<Knn, Error> {
        self.expect("[")?;
        if !self.accept_keyword("KNN") {
            return Err(self.expected("KNN"));
        }
        let k =
            limits::RESULTS.check(Arguments(&[&self.value("the number of neighbours")?]).count("KNN")?)?;
        let Token::Field(name) = self.tokens.current else { return Err(self.expected("@field")) };
        self.tokens.advance();
        let name = unescape(name);
        let vector = self.query_vector(&name, f64::INFINITY)?;
        while !self.tokens.accept("]") {
            let option = self.value("an option or ]")?;
            self.vector_option(vector, &option)?;
        }
        if self.attributes(Some(vector))?.proximity != Proximity::default() {
            return Err(Error::Invalid("KNN takes no $slop or $inorder: put them after the words".into()));
        }
        if self.vectors[vector].distance_name.is_none() {
            self.name_distance(vector, [b"__", &name[..], b"_score"].concat())?;
        }
        Ok(Knn { k, vector })
    }

    /// Parses the radius and the vector after VECTOR_RANGE.
    pub(super) fn vector_range(&mut self, name: &[u8]) -> Result<Filter, Error> {
        let radius = self.number()?;
        if radius < 0.0 {
            return Err(Error::Invalid("The radius of VECTOR_RANGE must not be negative".into()));
        }
        Ok(Filter::VectorRange { vector: self.query_vector(name, radius)? })
    }

    /// Reads the vector for the field `name`, and returns its position in `vectors`.
    fn query_vector(&mut self, name: &[u8], radius: f64) -> Result<usize, Error> {
        const EXPECTED: &str = "a $parameter with the vector";
        let Some((field, FieldKind::Vector(options))) = self.field(name) else {
            return Err(self.field_error(name, "VECTOR"));
        };
        if !matches!(self.tokens.current, Token::Parameter(..)) {
            return Err(self.expected(EXPECTED));
        }
        let vector = QueryVector::new(field, name, options, &self.value(EXPECTED)?)?;
        self.vectors.push(QueryVector { radius: options.space.round(radius), ..vector });
        Ok(limits::QUERY_VECTORS.check(self.vectors.len())? - 1)
    }

    /// Parses `=>{$name: value; ...}` if it follows. `vector` belongs to the clause before, if that has one.
    pub(super) fn attributes(&mut self, vector: Option<usize>) -> Result<Attributes, Error> {
        let mut attributes = Attributes::default();
        if self.tokens.current != Token::Symbol("=>") || !self.is_followed_by("{") {
            return Ok(attributes);
        }
        self.expect("=>")?;
        self.expect("{")?;
        while let Token::Parameter(name, TermPart::Whole) = self.tokens.current {
            self.tokens.advance();
            self.expect(":")?;
            if is_keyword(name, "weight") {
                attributes.weight =
                    Some(Arguments(&[&self.value("a weight")?]).number("$weight", 0.0..=limits::FACTOR_MAX)?);
            } else if is_keyword(name, "slop") {
                attributes.proximity.parse_slop("$slop", &mut Arguments(&[&self.value("a number")?]))?;
            } else if is_keyword(name, "inorder") {
                attributes.proximity.is_ordered =
                    Arguments(&[&self.value("true or false")?]).choice("$inorder", &BOOLEANS)?;
            } else if is_keyword(name, "phonetic") {
                attributes.is_phonetic =
                    Some(Arguments(&[&self.value("true or false")?]).choice("$phonetic", &BOOLEANS)?);
            } else {
                self.vector_option(vector.ok_or_else(|| unknown(name))?, name)?;
            }
        }
        self.expect("}").map(|()| attributes)
    }

    /// Reads the value of `option`.
    fn vector_option(&mut self, vector: usize, option: &[u8]) -> Result<(), Error> {
        let text = self.value("the value of the option")?;
        let (mut value, query) = (Arguments(&[&text]), &mut self.vectors[vector]);
        match &option.to_ascii_uppercase()[..] {
            b"AS" | b"YIELD_DISTANCE_AS" => self.name_distance(vector, text)?,
            b"EF_RUNTIME" => query.ef = value.positive("EF_RUNTIME")?,
            // The filter applies during the walk, so there are no batches.
            b"BATCH_SIZE" => _ = value.positive("BATCH_SIZE")?,
            b"EPSILON" => query.epsilon = value.number("EPSILON", 0.0..=f64::INFINITY)?,
            b"HYBRID_POLICY" => {
                query.is_exact = value.choice("HYBRID_POLICY", &[("BATCHES", false), ("ADHOC_BF", true)])?
            }
            _ => return Err(unknown(option)),
        }
        Ok(())
    }

    fn name_distance(&mut self, vector: usize, name: Vec<u8>) -> Result<(), Error> {
        if self.field(&name).is_some()
            || self.vectors.iter().any(|other| other.distance_name.as_ref() == Some(&name))
        {
            return Err(Error::Invalid(format!(
                "Property {} already exists: give the distance another name",
                quoted(&name)
            )));
        }
        limits::NAME_BYTES.check(name.len())?;
        self.vectors[vector].distance_name = Some(name);
        Ok(())
    }
}
