//! The vectors, the queries and their true neighbours.

use capstan_distance::{ElementType, Kernel, Metric, Space};
use std::io;
use std::path::Path;

/// The vectors of `bench/embeddings`, which have length 1.
pub(super) const SPACE: Space =
    Space { element_type: ElementType::Float32, dimensions: 384, metric: Metric::Cosine };
pub(super) const VECTOR_BYTES: usize = SPACE.vector_bytes();
/// The first vectors of the file are the queries, and are not stored.
pub(super) const QUERIES: usize = 500;
pub(super) const NEIGHBOURS: usize = 10;
/// A generated vector is an embedding plus this much of another.
const BLEND_WEIGHT: f64 = 0.7;

pub(super) struct Data {
    pub(super) queries: Vec<u8>,
    pub(super) stored: Vec<u8>,
    /// For each query, the distances of its true neighbours in ascending order.
    nearest: Vec<[f64; NEIGHBOURS]>,
}

impl Data {
    pub(super) fn read(file: &Path, scale: f64, copies: usize) -> io::Result<Self> {
        let unusable = |why: String| {
            io::Error::other(format!(
                "cannot use {}: {why}; bench/embeddings makes this file",
                file.display()
            ))
        };
        let mut queries = std::fs::read(file).map_err(|why| unusable(why.to_string()))?;
        let in_file = queries.len() / VECTOR_BYTES;
        if in_file < 2 * QUERIES || queries.len() % VECTOR_BYTES != 0 {
            return Err(unusable(format!("it has {} bytes", queries.len())));
        }
        queries.truncate(((in_file as f64 * scale) as usize).max(2 * QUERIES) * VECTOR_BYTES);
        let mut data = Self {
            stored: queries.split_off(QUERIES * VECTOR_BYTES),
            queries,
            nearest: vec![[f64::INFINITY; _]; QUERIES],
        };
        let (originals, kernel) = (data.count(), Kernel::new(SPACE));
        for number in originals..copies * originals {
            // The file is in a random order, so the following embeddings are unrelated.
            let [first, second] = [number, number + number / originals].map(|source| {
                data.vector(source % originals)
                    .as_chunks()
                    .0
                    .iter()
                    .map(|bytes| f64::from(f32::from_le_bytes(*bytes)))
            });
            let blend =
                Vec::from_iter(first.zip(second).map(|(first, second)| first + BLEND_WEIGHT * second));
            data.stored
                .extend(SPACE.prepare_components(&blend).map_err(|why| unusable(format!("expected {why}")))?);
        }
        for vector in data.stored.chunks(VECTOR_BYTES) {
            for (query, nearest) in data.queries.chunks(VECTOR_BYTES).zip(&mut data.nearest) {
                let distance = kernel.distance(query, vector);
                if distance < nearest[NEIGHBOURS - 1] {
                    nearest[NEIGHBOURS - 1] = distance;
                    nearest.sort_by(f64::total_cmp);
                }
            }
        }
        Ok(data)
    }

    pub(super) fn count(&self) -> usize {
        self.stored.len() / VECTOR_BYTES
    }

    fn vector(&self, number: usize) -> &[u8] {
        &self.stored[number * VECTOR_BYTES..][..VECTOR_BYTES]
    }

    /// Returns the fraction of the true neighbours in what the queries have `found`.
    pub(super) fn recall(&self, found: &[Vec<usize>]) -> f64 {
        let kernel = Kernel::new(SPACE);
        let hits = self.queries.chunks(VECTOR_BYTES).zip(&self.nearest).zip(found).map(
            |((query, nearest), numbers)| {
                numbers
                    .iter()
                    .take(NEIGHBOURS)
                    .filter(|number| kernel.distance(query, self.vector(**number)) <= nearest[NEIGHBOURS - 1])
                    .count()
            },
        );
        hits.sum::<usize>() as f64 / (QUERIES * NEIGHBOURS) as f64
    }
}
