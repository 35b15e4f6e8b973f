//! FT.TAGVALS, as an aggregation that groups all keys by the tags of a field.

use super::builder::Builder;
use super::parse::Clause;
use super::{Aggregation, Origin, Rules, Table};
use crate::arguments::Arguments;
use crate::definition::FieldKind;
use crate::error::{Error, quoted};
use crate::request::Options;
use crate::{Definition, JsonForm, Source};
use capstan_node_resp::Reply;

impl Aggregation {
    /// Returns the aggregation whose rows are the distinct tags of the field `name`.
    pub fn of_tag_values(definition: &Definition, name: &[u8]) -> Result<Self, Error> {
        let field = definition.position(name);
        let field = field.ok_or_else(|| Error::Invalid(format!("No such field: {}", quoted(name))))?;
        if !matches!(definition.fields[field].kind, FieldKind::Tag { .. }) {
            return Err(Error::Invalid(format!("Not a tag field: {}", quoted(name))));
        }
        let everything = Options::new(definition).into_request(definition, b"*")?;
        let mut builder = Builder::new(definition, everything, JsonForm::FirstMatch, Rules::Current)?;
        builder.add_cell(b"tag", Source::Tags { field }, Origin::Computed)?;
        builder.add(Clause::GroupBy(Arguments(&[b"tag"]), Vec::new()))?;
        Ok(builder.finish(None))
    }
}

impl Table {
    /// Writes the result of [`Aggregation::of_tag_values`]. The keys without a tag have a row without a text.
    pub fn write_tag_values(&self, out: &mut Reply) {
        let tags = || self.rows.iter().filter_map(|row| row.first()?.to_text());
        out.set(tags().count());
        tags().for_each(|tag| out.bulk(&tag));
    }
}
