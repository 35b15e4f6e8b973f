//! Finds the key that has made a cutover too slow, and the pause that it needs. Does no I/O.

use crate::selection::Key;
use crate::values::Dump;
use std::time::Duration;

/// A smaller value is not the reason for a slow copy.
const BYTES_MIN: usize = 64 << 10;
/// The suggested pause is twice the measured one, rounded up to a multiple of this.
const PAUSE_STEP_MS: u128 = 100;

/// A large key, and how long it took to copy.
pub(super) struct SlowKey {
    key: Key,
    bytes: usize,
    pub(super) took: Duration,
}

impl SlowKey {
    /// Returns the key that is large and makes up most of `items`, if there is one.
    pub(super) fn among(items: &[(Key, Option<Dump>)]) -> Option<Self> {
        let sizes = items.iter().filter_map(|(key, dump)| Some((dump.as_ref()?.payload.len(), key)));
        let total: usize = sizes.clone().map(|(bytes, _)| bytes).sum();
        let (bytes, key) = sizes.max().filter(|(bytes, _)| *bytes >= BYTES_MIN.max(total / 2))?;
        Some(Self { key: key.clone(), bytes, took: Duration::ZERO })
    }

    /// Explains why a cutover attempt exceeded `max_pause`. `lasted` is the duration of the attempt. Returns `None`
    /// if this key is not the main reason.
    pub(super) fn explain(&self, lasted: Duration, max_pause: Duration) -> Option<String> {
        let others = lasted.saturating_sub(self.took);
        let pause_ms = (lasted.as_millis() * 2).max(1).next_multiple_of(PAUSE_STEP_MS);
        (lasted >= max_pause && (others < max_pause || others < self.took)).then(|| {
            format!(
                "The key {} keeps changing, and copying its {} KiB took {} of the attempt's {} ms. Use --max-pause \
                 {pause_ms}ms, or stop writing to that key",
                self.key,
                self.bytes >> 10,
                self.took.as_millis(),
                lasted.as_millis()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn among(sizes: &[usize]) -> Option<SlowKey> {
        let item = |bytes: &usize| {
            let dump = Dump {
                payload: vec![0; *bytes].into(),
                expires: None,
                is_protected: false,
                is_mark_known: true,
            };
            (Key::new(0, format!("k{bytes}").as_bytes()), Some(dump))
        };
        SlowKey::among(&Vec::from_iter(sizes.iter().map(item)))
    }

    #[test]
    fn only_a_large_key_that_dominates_its_batch_is_suspected() {
        assert!(among(&[]).is_none() && among(&[1000]).is_none() && among(&[100_000; 3]).is_none());
        assert_eq!(among(&[10, 100_000, 20]).unwrap().bytes, 100_000);
    }

    #[test]
    fn the_key_is_named_with_a_pause_only_if_it_caused_the_failure() {
        let ms = Duration::from_millis;
        let slow = SlowKey { took: ms(280), ..among(&[1 << 20]).unwrap() };
        let text = slow.explain(ms(304), ms(200)).unwrap();
        assert!(text.contains("\"k1048576\"") && text.contains("--max-pause 700ms"), "{text}");
        assert_eq!([slow.explain(ms(900), ms(200)), slow.explain(ms(304), ms(500))], [None, None]);
    }
}
