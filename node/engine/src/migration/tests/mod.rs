//! Two shards in one process, and slots that move between them while clients write.

mod moves;
mod shards;
