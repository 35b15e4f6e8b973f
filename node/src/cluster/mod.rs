//! The node's side of the cluster: who it is, what it knows, and until when it may serve.
//!
//! Pure files decide ([`lease`], [`watch::follow`], [`view`]); the others talk to the meta group and carry
//! the decisions out. Start reading at [`control`].

pub mod addresses;
pub mod admin;
pub mod adoption;
mod backoff;
pub mod client;
pub mod control;
mod disconnected;
pub(crate) mod gathering;
pub mod handover;
pub(crate) mod heartbeat;
pub(crate) mod hold;
pub mod identity;
pub(crate) mod install;
pub(crate) mod keeping;
pub(crate) mod lag;
pub mod lease;
pub(crate) mod leaving;
pub(crate) mod letting_go;
pub(crate) mod life;
mod meeting;
pub(crate) mod moves;
pub(crate) mod notices;
mod on_disk;
mod outage;
pub(crate) mod propose;
pub(crate) mod register;
pub(crate) mod render;
pub mod report;
pub mod role;
pub(crate) mod route;
pub mod saved;
pub(crate) mod serving;
mod settings;
pub(crate) mod silence;
pub(crate) mod stall;
pub mod supervised;
mod terms;
pub mod view;
pub mod watch;
