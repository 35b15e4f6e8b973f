//! Plain groups: one shard under a meta group that serves as a Redis without cluster support.

mod backups;
mod bank;
mod commands;
mod copies;
mod failovers;
mod fixture;
mod followers;
mod forming;
mod import;
mod messages;
mod model;
mod restarts;
mod sentinel;
mod unserving;
