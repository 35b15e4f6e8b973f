//! Parses KNN and VECTOR_RANGE clauses, and the attributes in `=>{...}`.

use super::parser::Parser;
use super::tokens::{Token, unescape};
use super::{Filter, Knn, QueryVector, TermPart};
use crate::arguments::{Arguments, is_keyword, unknown};
use crate::definition::FieldKind;
use crate::error::{Error, quoted};
use crate::limits;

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
        self.attributes(Some(vector))?;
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
        let invalid = |expected| {
            Error::Invalid(format!("Invalid query vector for {}: expected {expected}", quoted(name)))
        };
        let prepared = options.space.prepare(&self.value(EXPECTED)?).map_err(invalid)?;
        self.vectors.push(QueryVector {
            field,
            prepared,
            radius: options.space.round(radius),
            is_exact: false,
            ef: options.hnsw.map_or(0, |hnsw| hnsw.ef_runtime),
            epsilon: options.hnsw.map_or(0.0, |hnsw| hnsw.epsilon),
            distance_name: None,
        });
        Ok(limits::QUERY_VECTORS.check(self.vectors.len())? - 1)
    }

    /// Parses `=>{$name: value; ...}` if it follows. `vector` belongs to the clause before, if that has one.
    /// Returns the value of `$weight`.
    pub(super) fn attributes(&mut self, vector: Option<usize>) -> Result<Option<f64>, Error> {
        if self.tokens.current != Token::Symbol("=>") || !self.is_followed_by("{") {
            return Ok(None);
        }
        self.expect("=>")?;
        self.expect("{")?;
        let mut weight = None;
        while let Token::Parameter(name, TermPart::Whole) = self.tokens.current {
            self.tokens.advance();
            self.expect(":")?;
            Arguments(&[&[b"$", name].concat()]).refuse(&["$inorder", "$phonetic", "$slop"])?;
            if is_keyword(name, "weight") {
                weight =
                    Some(Arguments(&[&self.value("a weight")?]).number("$weight", 0.0..=limits::FACTOR_MAX)?);
            } else {
                self.vector_option(vector.ok_or_else(|| unknown(name))?, name)?;
            }
        }
        self.expect("}").map(|()| weight)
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
