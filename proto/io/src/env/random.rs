//! Randomness for ids, tokens, nonces and seeds. A simulation substitutes a seeded generator.

/// A source of random bytes.
pub trait Random: Send + Sync + 'static {
    fn fill(&self, bytes: &mut [u8]);

    fn u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }
}

/// The kernel's random numbers.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealRandom;

impl Random for RealRandom {
    fn fill(&self, bytes: &mut [u8]) {
        // getrandom(2) fails only on kernels that lack it or in a broken sandbox. Continuing with predictable
        // tokens would be unsafe, so this is one of the few places that may panic.
        #[allow(clippy::expect_used)]
        getrandom::fill(bytes).expect("the kernel gives no random numbers (getrandom failed)");
    }
}
