//! The allocator of the C library, which only Zstandard uses for large blocks.

/// Makes that allocator return large blocks to the system when they are freed. By default glibc learns to keep them, so
/// each thread that has trained a dictionary would stay 11 MiB larger.
pub(crate) fn return_large_blocks() {
    #[cfg(all(target_env = "gnu", not(miri)))]
    {
        use std::ffi::c_int;

        const M_MMAP_THRESHOLD: c_int = -3;
        const LARGE_BYTES: c_int = 128 << 10;
        // SAFETY: this is the declaration in `malloc.h`, and the function accepts any arguments at any time.
        unsafe extern "C" {
            safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        mallopt(M_MMAP_THRESHOLD, LARGE_BYTES);
    }
}
