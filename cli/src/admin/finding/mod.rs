//! One problem of a cluster, with advice for the operator.
//!
//! A finding's kind and subject stay the same while its description changes, so that continuous monitoring
//! reports it only once.

mod kind;
#[cfg(test)]
mod reference;

pub(super) use kind::{Kind, Severity};
use serde::Serialize;

/// A problem to report to the operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) kind: Kind,
    /// The subject: usually the address of a node or meta server, or a shard number. Empty for the cluster as
    /// a whole.
    pub(super) about: String,
    /// A description of the problem.
    pub(super) what: String,
    /// The suggested fix, or empty if there is none.
    pub(super) advice: String,
    /// The page and the anchor of the manual's entry for the problem.
    pub(super) manual: &'static str,
}

impl Finding {
    pub(super) fn new(kind: Kind, about: impl ToString, what: impl Into<String>) -> Self {
        Self {
            kind,
            about: about.to_string(),
            what: what.into(),
            advice: String::new(),
            manual: kind.entry(),
        }
    }

    pub(super) fn advise(self, advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..self }
    }

    /// Returns the kind and subject, which identify the finding for as long as the problem lasts.
    pub(super) fn key(&self) -> (Kind, &str) {
        (self.kind, &self.about)
    }

    /// Formats the description, and the advice on a line of its own.
    pub(super) fn lines(&self) -> String {
        match self.advice.is_empty() {
            true => self.what.clone(),
            false => format!("{}\n-> {}", self.what, self.advice),
        }
    }

    /// Formats the description and the advice as one line.
    pub(super) fn line(&self) -> String {
        match self.advice.is_empty() {
            true => self.what.clone(),
            false => format!("{}; {}", self.what, self.advice),
        }
    }
}
