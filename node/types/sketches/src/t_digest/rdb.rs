//! The RDB form of a t-digest: compression, minimum, maximum, capacity, the numbers of merged and unmerged
//! centroids, compressions, merged and unmerged weight, all means, and all weights.
//!
//! The form has room for merged centroids only, so a digest is written compressed.

use super::digest::{COMPRESSION_MAX, Centroid, Digest, Header};
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::rdb::module::{read_double, read_unsigned, write_double, write_unsigned};
use capstan_node_datatype::rdb::{Foreign, FormatError};

const INCONSISTENT: FormatError = FormatError::Corrupt("inconsistent t-digest");

pub(super) fn write(digest: &Digest, out: &mut Vec<u8>) {
    let Digest { header, centroids, weight, .. } = &*digest.compressed();
    for number in [header.compression as f64, header.min, header.max] {
        write_double(out, number);
    }
    for number in [header.capacity() as u64, centroids.len() as u64, 0, header.compressions] {
        write_unsigned(out, number);
    }
    write_double(out, *weight as f64);
    write_double(out, 0.0);
    centroids.iter().for_each(|centroid| write_double(out, centroid.mean));
    centroids.iter().for_each(|centroid| write_double(out, centroid.weight as f64));
}

/// Reads an integer that is stored as a double.
fn read_whole(input: &mut Input<'_>) -> Result<u64, FormatError> {
    let number = read_double(input)?;
    if number >= 0.0 && number.fract() == 0.0 { Ok(number as u64) } else { Err(INCONSISTENT) }
}

pub(super) fn read(input: &mut Input<'_>) -> Result<Digest, FormatError> {
    let (compression, min, max) = (read_whole(input)?, read_double(input)?, read_double(input)?);
    if compression > COMPRESSION_MAX {
        return Err(FormatError::Foreign(Foreign::Unsupported("a t-digest with a compression above 100000")));
    }
    let (_capacity, merged, unmerged) = (read_unsigned(input)?, read_unsigned(input)?, read_unsigned(input)?);
    let compressions = read_unsigned(input)?;
    let _weights = (read_double(input)?, read_double(input)?);
    let header = Header { compression, compressions, merged: merged as usize, min, max };
    if !matches!((merged, unmerged), (_, 0) | (0, 1)) || merged > header.capacity() as u64 {
        return Err(INCONSISTENT);
    }
    let centroids = (0..merged).map(|_| read_double(input).map(Centroid::single));
    let mut centroids = centroids.collect::<Result<Vec<_>, _>>()?;
    for centroid in &mut centroids {
        centroid.weight = read_whole(input)?;
    }
    if unmerged == 1 {
        // Redis does not compress a lone observation, and so writes it only as the minimum and the maximum.
        centroids.push(Centroid::single(min));
    }
    // Rounding in Redis' compression can leave neighbours out of order.
    centroids.sort_by(|left, right| left.mean.total_cmp(&right.mean));
    let is_valid = header.is_valid_with(centroids.iter().copied());
    is_valid.then(|| Digest::from_parts(header, centroids)).ok_or(INCONSISTENT)
}
