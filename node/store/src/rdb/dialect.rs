//! Decodes the type bytes whose meaning depends on the server and the release that wrote them.
//!
//! | Byte | Dragonfly (version 9) | Redis 8.10 (15) | Redis 8.12 (16 and 17) | Valkey 9.2 (81) |
//! | --- | --- | --- | --- | --- |
//! | 23 | | | | Path hash |
//! | 29 to 32 | JSON, expiring hash, expiring set (from 30) | Hash with a template | Hash with a template | |
//! | 33 | Bloom filter | GCRA | Bitmap | |
//! | 36 | Top-k | | GCRA | |

use super::decode::{self, TargetKey};
use super::input::Input;
use super::templates::Templates;
use super::{Foreign, FormatError, Origin, bitmap, dragonfly, form};
use crate::Entry;

/// The RDB version that Dragonfly claims. Redis had none of Dragonfly's type bytes and opcodes at that version.
const DRAGONFLY_VERSION: u16 = 9;
/// The RDB version of Redis 8.10.
const TEMPLATES_VERSION: u16 = 15;
/// The RDB version of Valkey 9.2.
const PATH_HASH_VERSION: u16 = 81;

const PATH_HASH: u8 = 23;
const GCRA_OF_REDIS_8_10: u8 = 33;
const BITMAP: u8 = 33;
const GCRA: u8 = 36;

/// What is needed to interpret the values of one file or payload.
#[derive(Debug)]
pub(super) struct Dialect {
    pub(super) origin: Origin,
    pub(super) version: u16,
    /// Whether the file has named a release of Dragonfly.
    pub(super) names_dragonfly: bool,
    pub(super) templates: Templates,
}

impl Dialect {
    pub(super) fn new(origin: Origin, version: u16) -> Self {
        Self { origin, version, names_dragonfly: false, templates: Templates::default() }
    }

    pub(super) const fn may_be_dragonfly(&self) -> bool {
        self.names_dragonfly || self.version == DRAGONFLY_VERSION
    }

    pub(super) fn has_templates(&self) -> bool {
        self.origin == Origin::Redis && self.version >= TEMPLATES_VERSION
    }

    /// Like [`decode::value`], which gets the type bytes that have only one meaning.
    pub(super) fn value(
        &self,
        form: u8,
        input: &mut Input<'_>,
        place: TargetKey<'_>,
    ) -> Result<Entry, FormatError> {
        if self.may_be_dragonfly() {
            return dragonfly::value(form, input, place);
        }
        match (self.origin, self.version, form) {
            (Origin::Valkey, PATH_HASH_VERSION.., PATH_HASH) => Err(skip_path_hash(input)?),
            (Origin::Redis, TEMPLATES_VERSION.., form::HASH_NAMES_LISTPACK..=form::HASH_TEMPLATE) => {
                self.templates.hash(form, input, place)
            }
            (Origin::Redis, TEMPLATES_VERSION, GCRA_OF_REDIS_8_10)
            | (Origin::Redis, TEMPLATES_VERSION.., GCRA) => {
                input.number()?;
                Err(FormatError::Foreign(Foreign::Unsupported("a GCRA rate limiter")))
            }
            (Origin::Redis, TEMPLATES_VERSION.., BITMAP) => bitmap::read(input, place),
            _ => decode::value(form, self.origin, input, place),
        }
    }
}

/// Steps over a path hash, and returns the error that names it.
fn skip_path_hash(input: &mut Input<'_>) -> Result<FormatError, FormatError> {
    for _ in 0..input.count()? {
        input.text()?;
        for _field in 0..input.count()? {
            input.text()?;
            input.text()?;
        }
    }
    Ok(FormatError::Foreign(Foreign::Unsupported("a path hash of Valkey")))
}
