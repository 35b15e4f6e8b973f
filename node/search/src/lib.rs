//! Search indexes over hashes and JSON documents: tags, numbers, text, and vectors by exact search.
//!
//! A [`Definition`] is a parsed FT.CREATE, and a [`Request`] a parsed FT.SEARCH. A [`Document`] holds the
//! values of one key, already split into words and tags, so that this work needs no lock. An [`Index`] stores
//! documents, and answers a request with [`Hits`].
//!
//! **A successful result does not depend on how the keys are spread over indexes.** Ties are broken by key. A
//! search that exceeds a [limit](limits) fails instead of leaving out matches. So the merged hits of several
//! indexes with different keys equal the hits of one index with all keys.
//!
//! The crate knows no store, network or cluster, takes no lock, and reads no clock. It is internal to Capstan
//! and has no stable API.
//!
//! # Differences from Redis Stack 7.4
//!
//! * Without SORTBY, hits are ordered by key, or by distance after KNN. There are no scores.
//! * Letters beyond ASCII are put in lower case too. A line break or another control character separates
//!   words; Redis joins them.
//! * A phrase may contain stop words, and never continues in the next field. It is split like the text of
//!   a document, also at numbers and backslashes. `"red red"` needs the word twice.
//! * A word is not stemmed for a NOSTEM field. It is stemmed in the filter of a KNN query.
//! * A prefix, suffix or infix matches all its terms; Redis takes the first 200, and also matches stems.
//! * From dialect 2 on, an unknown field or one of the wrong type is an error, and `-` and `@field:` always
//!   apply to one expression. In dialect 1, `@tags:{a}|b` searches for the word b, not for the tag.
//! * A stop word does not change the precedence around it. Some queries that Redis refuses are accepted.
//! * A vector with a NaN or an infinity is refused. The cosine distance to a zero vector is 1.
#![forbid(unsafe_code)]

mod arguments;
pub mod definition;
mod document;
mod error;
mod hits;
mod index;
pub mod limits;
mod packed;
mod query;
mod request;
#[cfg(test)]
mod tests;
mod text;
mod vector;

pub use definition::Definition;
pub use document::{Document, JsonValue};
pub use error::Error;
pub use hits::{Hit, Hits, Page};
pub use index::{Index, Scope};
pub use request::{Content, Request, Returned};
