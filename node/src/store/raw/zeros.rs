//! A long string of zeros, made without keeping a core from others: its pages may take a second to come.

use super::{Entry, Shape};
use capstan_proto::env::UnixMs;

/// What is cleared at a time.
static STEP: [u8; 4096] = [0; 4096];
/// Others may have the core after so many bytes.
const AT_A_STRETCH: usize = 512 * 1024;

impl Entry {
    /// A new string of so many zeros.
    pub(in crate::store) fn zeros(db: u8, key: &[u8], len: usize, expires: Option<UnixMs>) -> Self {
        let mut entry = Self::allocate(Shape::new(key.len(), len, 0, expires.is_some()), db, expires);
        entry.fill(key, &[]);
        // All of the value is written before anybody has the entry (second invariant).
        for at in (0..len).step_by(STEP.len()) {
            entry.write_value(at, &STEP[..STEP.len().min(len - at)]);
            if at > 0 && at.is_multiple_of(AT_A_STRETCH) {
                std::thread::yield_now();
            }
        }
        entry
    }
}
