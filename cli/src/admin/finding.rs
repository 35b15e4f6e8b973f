//! One problem of a cluster, with advice for the operator.
//!
//! A finding has a kind and a subject that stay while its words change, so that whoever watches is told of it once.

use serde::Serialize;

/// Something that an operator should know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// For programs.
    pub(super) kind: &'static str,
    /// A node or a meta server by its address, a shard by its number, or nothing in particular.
    pub(super) about: String,
    /// What is the matter.
    pub(super) what: String,
    /// What to do; empty if it passes by itself.
    pub(super) advice: String,
}

impl Finding {
    pub(super) fn new(kind: &'static str, about: impl ToString, what: impl Into<String>) -> Self {
        Self { kind, about: about.to_string(), what: what.into(), advice: String::new() }
    }

    pub(super) fn advise(self, advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..self }
    }

    /// What stays the same for as long as it lasts.
    pub(super) fn key(&self) -> (&'static str, &str) {
        (self.kind, &self.about)
    }

    /// In one line.
    pub(super) fn line(&self) -> String {
        match self.advice.is_empty() {
            true => self.what.clone(),
            false => format!("{}; {}", self.what, self.advice),
        }
    }
}
