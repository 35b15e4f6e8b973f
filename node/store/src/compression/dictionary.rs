//! Zstandard with a trained dictionary. A frame is stored without its headers, which follow from two lengths.

use super::sample::Values;
use crate::lanes::memory::MemorySum;
use crate::raw::{StoredEntry, dictionary_header};
use std::cell::RefCell;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use zstd_safe::{CCtx, CDict, DCtx, DDict};

/// Zstandard's level. Higher ones save a few percent more, and make a write much slower.
const LEVEL: i32 = 3;
const MAGIC: [u8; 4] = zstd_safe::MAGICNUMBER.to_le_bytes();
/// Where a trained dictionary has its id. With an id of 0, frames omit it.
const ID_BYTES: std::ops::Range<usize> = 4..8;
/// A value is compressed only if that saves this fraction of it, and at least `SAVING_BYTES_MIN`.
const SAVING_DIVISOR: usize = 8;
const SAVING_BYTES_MIN: usize = 16;

thread_local! {
    /// The context, and a buffer for the frame.
    static COMPRESSING: RefCell<(CCtx<'static>, Vec<u8>)> = RefCell::default();
    /// The context, and buffers for the frame and the value.
    static EXPANDING: RefCell<(DCtx<'static>, Vec<u8>, Vec<u8>)> = RefCell::default();
}

/// Returns the headers (RFC 8878, section 3.1.1) of a frame that has a value of `value_len` bytes in one compressed block
/// of `block_len` bytes.
fn headers(value_len: usize, block_len: usize) -> impl Iterator<Item = u8> {
    const SINGLE_SEGMENT: u8 = 0x20;
    const TWO_LENGTH_BYTES: u8 = 0x40;
    const LAST_COMPRESSED_BLOCK: usize = 0b101;
    let (descriptor, length, length_bytes) = match value_len.checked_sub(256) {
        Some(above_one_byte) => (SINGLE_SEGMENT | TWO_LENGTH_BYTES, above_one_byte, 2),
        None => (SINGLE_SEGMENT, value_len, 1),
    };
    let little_endian = |number: usize, bytes| number.to_le_bytes().into_iter().take(bytes);
    MAGIC
        .into_iter()
        .chain([descriptor])
        .chain(little_endian(length, length_bytes))
        .chain(little_endian(block_len << 3 | LAST_COMPRESSED_BLOCK, 3))
}

/// The bytes of some tables. They count as used memory from [`Charge::count_in`] until this is dropped.
struct Charge {
    bytes: usize,
    memory: OnceLock<Arc<MemorySum>>,
}

impl Charge {
    const fn new(bytes: usize) -> Self {
        Self { bytes, memory: OnceLock::new() }
    }

    fn count_in(&self, memory: &Arc<MemorySum>) {
        if self.memory.set(Arc::clone(memory)).is_ok() {
            memory.add_counted(self.bytes as i64);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(memory) = self.memory.get() {
            memory.add_counted(-(self.bytes as i64));
        }
    }
}

/// Expands values. It lives as long as any entry that was compressed with it.
pub(crate) struct Dictionary {
    tables: DDict<'static>,
    /// The bytes by which those entries are smaller.
    saved_bytes: AtomicUsize,
    charge: Charge,
}

impl Dictionary {
    /// Calls `read` with the value of `len` bytes in `frame`, which the [`Compressor`] of this dictionary has made.
    pub(crate) fn expand<T>(&self, frame: &[u8], len: usize, read: impl FnOnce(&[u8]) -> T) -> T {
        EXPANDING.with_borrow_mut(|(context, whole_frame, value)| {
            whole_frame.clear();
            whole_frame.extend(headers(len, frame.len()));
            whole_frame.extend_from_slice(frame);
            value.clear();
            value.reserve(len);
            let expanded = context.decompress_using_ddict(value, whole_frame, &self.tables);
            // No input can cause this. Going on would serve and replicate a wrong value.
            assert_eq!(expanded, Ok(len), "a compressed value is corrupt in memory");
            read(value)
        })
    }

    pub(crate) fn add_saving(&self, bytes: usize) {
        self.saved_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn remove_saving(&self, bytes: usize) {
        self.saved_bytes.fetch_sub(bytes, Relaxed);
    }

    pub(super) fn saved_bytes(&self) -> usize {
        self.saved_bytes.load(Relaxed)
    }

    pub(super) const fn bytes(&self) -> usize {
        self.charge.bytes
    }
}

/// Compresses values with one dictionary. Its tables are several times as large as those for expanding, so only the
/// newest dictionary has them.
pub(super) struct Compressor {
    tables: CDict<'static>,
    /// The content of the dictionary, from which the next one begins.
    pub(super) content: Vec<u8>,
    pub(super) dictionary: Arc<Dictionary>,
    charge: Charge,
}

impl Compressor {
    /// Makes a dictionary of `content`, with entropy tables that suit `values`. Blocking.
    pub(super) fn new(content: Vec<u8>, values: &Values) -> Option<Self> {
        let trained = match dictionary_header::with_header(&content, &values.bytes, &values.lengths, LEVEL) {
            Some(mut trained) => {
                trained.get_mut(ID_BYTES)?.fill(0);
                trained
            }
            // The values are too uniform for such tables. Any text can serve as a dictionary, after a byte that no header
            // begins with.
            None => [&[0], &content[..]].concat(),
        };
        let (tables, expanding) = (CDict::try_create(&trained, LEVEL)?, DDict::try_create(&trained)?);
        let charge = Charge::new(expanding.sizeof());
        let dictionary = Arc::new(Dictionary { tables: expanding, saved_bytes: AtomicUsize::new(0), charge });
        Some(Self { charge: Charge::new(tables.sizeof() + content.len()), tables, content, dictionary })
    }

    /// Makes the tables count as used memory. Those of a rejected dictionary must cause no eviction.
    pub(super) fn count_in(&self, memory: &Arc<MemorySum>) {
        self.charge.count_in(memory);
        self.dictionary.charge.count_in(memory);
    }

    /// Calls `keep` with the frame of `value`, unless that saves too little.
    pub(super) fn compress<T>(&self, value: &[u8], keep: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        COMPRESSING.with_borrow_mut(|(context, frame)| {
            frame.clear();
            frame.reserve(zstd_safe::compress_bound(value.len()));
            context.compress_using_cdict(frame, value, &self.tables).ok()?;
            let (actual_headers, frame) = frame.split_at_checked(headers(value.len(), 0).count())?;
            // They differ if Zstandard has found nothing to compress.
            if !actual_headers.iter().copied().eq(headers(value.len(), frame.len())) {
                return None;
            }
            let saving_min = SAVING_BYTES_MIN.max(value.len() / SAVING_DIVISOR);
            (StoredEntry::PREFIX_BYTES + frame.len() + saving_min <= value.len()).then(|| keep(frame))?
        })
    }

    /// Returns the length with which `value` would be stored.
    pub(super) fn stored_len(&self, value: &[u8]) -> usize {
        self.compress(value, |frame| Some(StoredEntry::PREFIX_BYTES + frame.len())).unwrap_or(value.len())
    }

    pub(super) const fn bytes(&self) -> usize {
        self.charge.bytes
    }
}

/// Returns the length of `bytes` after compression without a dictionary.
pub(super) fn len_without_dictionary(bytes: &[u8]) -> usize {
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(bytes.len()));
    zstd_safe::compress(&mut frame, bytes, LEVEL).unwrap_or(bytes.len())
}
