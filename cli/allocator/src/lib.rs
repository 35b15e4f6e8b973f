//! Makes the store's heap the allocator of a binary that links this crate. The binary starts with small
//! pages.
//!
//! This crate is internal to Capstan and has no stable API.
#![forbid(unsafe_code)]

use capstan_node_store::raw::Heap;

#[global_allocator]
static ALLOCATOR: Heap = Heap;

capstan_node_store::start_with_small_pages!();
