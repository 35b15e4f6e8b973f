//! Makes the store's heap the allocator of a binary that links this crate.
#![forbid(unsafe_code)]

use capstan_node_store::raw::Heap;

#[global_allocator]
static ALLOCATOR: Heap = Heap;
