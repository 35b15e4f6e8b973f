//! The verbs that look back, and how a moment of a cluster is named.

use super::Ask;
use capstan_proto::rpc::v1::{self, past_request::At};
use clap::Args;

#[derive(Args)]
pub(crate) struct TopologyArgs {
    /// As it was then: a version (0.37), an index of `capstan history` (37), or a time (2026-11-22T20:07:44Z)
    #[arg(long, value_name = "VERSION", value_parser = moment)]
    pub(crate) at: Option<At>,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

#[derive(Args)]
pub(crate) struct DiffArgs {
    /// A version (0.37), an index of `capstan history` (37), or a time (2026-11-22T20:07:44Z)
    #[arg(value_parser = moment)]
    pub(crate) from: At,
    /// The same; default: now
    #[arg(value_parser = moment)]
    pub(crate) to: Option<At>,
    #[command(flatten)]
    pub(crate) ask: Ask,
}

fn moment(text: &str) -> Result<At, String> {
    let version = || {
        let (generation, index) = text.split_once('.')?;
        Some(At::Version(v1::Version { generation: generation.parse().ok()?, index: index.parse().ok()? }))
    };
    let time = || crate::output::read_time(text).ok().map(|time| At::TimeMs(time.0));
    let read = text.parse().ok().map(At::Index).or_else(version).or_else(time);
    read.ok_or_else(|| {
        format!("'{text}' is no version like 0.37 or 37, and no time like 2026-11-22T20:07:44Z")
    })
}
