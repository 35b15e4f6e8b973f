//! Copies a running Redis or Valkey into Capstan, and compares two servers or clusters.
