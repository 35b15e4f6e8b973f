//! The console's pages. They do no I/O.
//!
//! maud escapes every text that a template takes, and nothing here bypasses that. Texts from outside also
//! pass `output::printable` or `inspect::text::escaped`, which make their control characters visible.

pub(super) mod actions;
mod chart;
pub(super) mod details;
pub(super) mod document;
pub(super) mod history;
pub(super) mod indexes;
pub(super) mod inspection;
pub(super) mod lists;
pub(super) mod manual;
mod marks;
pub(super) mod overview;
pub(super) mod parts;
pub(super) mod search;
pub(super) mod search_index;
mod strip;
#[cfg(test)]
mod tests;
mod usage_charts;

use super::session::User;
use crate::admin::live::{Picture, nodes};
use axum::http::StatusCode;
use maud::{Html, html};

/// What every page is made from.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) picture: &'a Picture,
    pub(super) user: &'a User,
}

impl Context<'_> {
    /// Returns whether the cluster is a plain group, whose pages mention no slots.
    pub(super) fn is_plain(self) -> bool {
        nodes::is_plain_group(&self.picture.view.topology)
    }

    /// Returns whether the user may see keys and values. Without a current state, the user's token may have
    /// been revoked unnoticed.
    pub(super) fn shows_user_data(self) -> bool {
        self.user.may_act() && self.picture.staleness.is_none()
    }
}

/// The content of a page. A live update replaces only the sections that have changed.
pub(super) struct Page {
    pub(super) status: StatusCode,
    pub(super) title: String,
    pub(super) sections: Vec<Html>,
    /// Whether the navigation and the search box are those of a plain group.
    pub(super) is_plain: bool,
}

impl Page {
    fn new(title: impl Into<String>, sections: impl Into<Vec<Html>>) -> Self {
        Self { status: StatusCode::OK, title: title.into(), sections: sections.into(), is_plain: false }
    }

    /// Returns the page that stands for any other until the cluster state has been read.
    pub(super) fn without_state(reason: &str) -> Self {
        let section = html! { h1 { "The cluster state cannot be read" } p { (parts::prose(&parts::capitalised(reason))) } };
        Self::new("No cluster state", [section])
    }

    /// Returns the page for something that does not exist.
    pub(super) fn missing(explanation: &str) -> Self {
        let section =
            html! { h1 { "Not found" } p { (explanation) " " a href="/" { "Go to the overview." } } };
        Self { status: StatusCode::NOT_FOUND, ..Self::new("Not found", [section]) }
    }
}
