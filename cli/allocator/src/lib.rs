//! Makes the store's heap the allocator of a binary that links this crate.
//!
//! Every allocation passes through code that is compiled here, and the command line's own crate is not optimised.
#![forbid(unsafe_code)]

use capstan_node_store::raw::Heap;

#[global_allocator]
static ALLOCATOR: Heap = Heap;
