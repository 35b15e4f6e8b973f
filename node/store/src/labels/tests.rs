//! Compares the index with a scan of all entries.
