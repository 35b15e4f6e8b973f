//! The two functions of Zstandard's dictionary builder that zstd-safe does not wrap. A dictionary consists of a header,
//! which has the tables for entropy coding, and of content, to which compressed values refer.

use zstd_safe::zstd_sys;

/// More than any header takes.
const HEADER_BYTES_MAX: usize = 1024;

/// Returns the content of `dictionary`, or `None` if it has no valid header.
pub(crate) fn content_of(dictionary: &[u8]) -> Option<&[u8]> {
    // SAFETY: the function reads at most the given number of bytes.
    let header_len =
        unsafe { zstd_sys::ZDICT_getDictHeaderSize(dictionary.as_ptr().cast(), dictionary.len()) };
    // An error code is larger than any length.
    dictionary.get(header_len..)
}

/// Returns a dictionary with `content`, whose header suits compression at `level` of `values`, which is the concatenation
/// of values with the given `lengths`.
pub(crate) fn with_header(content: &[u8], values: &[u8], lengths: &[usize], level: i32) -> Option<Vec<u8>> {
    let total_len = lengths.iter().try_fold(0_usize, |sum, len| sum.checked_add(*len))?;
    let count = u32::try_from(lengths.len()).ok().filter(|_| total_len <= values.len())?;
    let parameters = zstd_sys::ZDICT_params_t { compressionLevel: level, notificationLevel: 0, dictID: 0 };
    let mut dictionary = vec![0_u8; HEADER_BYTES_MAX + content.len()];
    // SAFETY: each buffer has the length that is passed with it, and `values` has all bytes that `lengths` describe.
    let len = unsafe {
        zstd_sys::ZDICT_finalizeDictionary(
            dictionary.as_mut_ptr().cast(),
            dictionary.len(),
            content.as_ptr().cast(),
            content.len(),
            values.as_ptr().cast(),
            lengths.as_ptr(),
            count,
            parameters,
        )
    };
    // An error code is larger than any length.
    (len <= dictionary.len()).then(|| {
        dictionary.truncate(len);
        dictionary
    })
}
