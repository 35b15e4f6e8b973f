//! Geometry without I/O: encodes positions as scores, computes distances, and finds the score ranges that a
//! search must visit.
//!
//! A score identifies a cell in a grid of 2^26 by 2^26, with the bits of its column and row interleaved. A
//! search visits the cell of a coarser grid that contains its centre, and that cell's neighbours. The size
//! and order of the cells match Redis, because they determine the order of an unsorted reply and which
//! members `COUNT n ANY` finds.

use capstan_node_store::object::Score;

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// Half the equator in the Mercator projection.
const MERCATOR_MAX_M: f64 = 20_037_726.37;
const RADIANS: f64 = std::f64::consts::PI / 180.0;
/// The maximum absolute longitude and latitude, in degrees.
pub(super) const LIMITS: Point = [180.0, 85.051_128_78];
/// The number of bits in a geo score for the grid column (longitude), and likewise for the row (latitude).
const BITS: u32 = 26;
/// The grid cells that a search visits, in order, as offsets east and north from the cell that contains its
/// centre.
const CELLS: [[i64; 2]; 9] = [[0, 0], [0, 1], [0, -1], [1, 0], [-1, 0], [1, 1], [-1, 1], [1, -1], [-1, -1]];
/// Masks for interleaving: groups of 1, 2, 4 ... 32 ones that alternate with equally long groups of zeros.
const GROUPS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Longitude and latitude, in degrees.
pub(super) type Point = [f64; 2];

/// The shape of a search area. Lengths are in the area's unit (`Area::unit_m` metres).
#[derive(Debug)]
pub(super) enum Shape {
    Circle(f64),
    Box { width: f64, height: f64 },
    Polygon(Vec<Point>),
}

/// The area that a search covers.
#[derive(Debug)]
pub(super) struct Area {
    pub(super) centre: Point,
    pub(super) shape: Shape,
    pub(super) unit_m: f64,
}

impl Area {
    /// Returns the distance in metres from the centre to `point`, or `None` if `point` is outside the area.
    #[inline]
    pub(super) fn distance_if_inside(&self, point: Point) -> Option<f64> {
        let north_m = meridian_distance(point, self.centre);
        let is_inside = match &self.shape {
            Shape::Circle(radius) => {
                let radius_m = radius * self.unit_m;
                // The north-south distance is cheap to compute and rules out many points. The margin ensures
                // that rounding never rules out a point that the exact test would accept.
                let is_near = north_m <= radius_m * 1.001 + 1.0;
                return is_near.then(|| distance(self.centre, point)).filter(|metres| *metres <= radius_m);
            }
            Shape::Box { width, height } => {
                north_m <= height * self.unit_m / 2.0
                    && distance(point, [self.centre[0], point[1]]) <= width * self.unit_m / 2.0
            }
            Shape::Polygon(corners) => {
                // A ray from a point inside crosses an odd number of edges.
                let crosses = |(b, a): &(&Point, &Point)| {
                    (a[1] > point[1]) != (b[1] > point[1])
                        && point[0] < (b[0] - a[0]) * (point[1] - a[1]) / (b[1] - a[1]) + a[0]
                };
                corners.iter().zip(corners.iter().cycle().skip(1)).filter(crosses).count() % 2 == 1
            }
        };
        is_inside.then(|| distance(self.centre, point))
    }

    /// Returns the south-west and north-east corners of the shape's bounding box, and how far the shape
    /// reaches from its centre, in metres.
    fn extent(&self) -> (Point, Point, f64) {
        let (east, north, reach) = match &self.shape {
            Shape::Circle(radius) => (*radius, *radius, *radius),
            Shape::Box { width, height } => {
                // `hypot` would make the binary need glibc 2.35.
                (width / 2.0, height / 2.0, (width * width + height * height).sqrt() / 2.0)
            }
            Shape::Polygon(corners) => {
                let low = [0, 1].map(|axis| corners.iter().map(|it| it[axis]).fold(LIMITS[axis], f64::min));
                let high = [0, 1].map(|axis| corners.iter().map(|it| it[axis]).fold(-LIMITS[axis], f64::max));
                let reaches =
                    [low, high, [low[0], high[1]], [high[0], low[1]]].map(|it| distance(self.centre, it));
                return (low, high, reaches.into_iter().fold(0.0, f64::max));
            }
        };
        let [longitude, latitude] = self.centre;
        let north = north * self.unit_m / EARTH_RADIUS_M / RADIANS;
        let east = east * self.unit_m / EARTH_RADIUS_M / ((latitude.abs() + north) * RADIANS).cos() / RADIANS;
        ([longitude - east, latitude - north], [longitude + east, latitude + north], reach * self.unit_m)
    }

    /// Returns the half-open score range of each cell that the search visits.
    pub(super) fn score_ranges(&self) -> impl Iterator<Item = (u64, u64)> + use<> {
        let (low, high, reach) = self.extent();
        let mut bits = grid_bits(reach, self.centre[1]);
        // The centroid of a polygon can lie beyond the grid's latitude limit, so move it onto the grid.
        let [longitude, latitude] = self.centre;
        let centre =
            [longitude, if latitude.abs() > LIMITS[1] { 85f64.copysign(latitude) } else { latitude }];
        let cell = cell_of(centre, LIMITS, bits);
        let is_too_fine = [0, 1].into_iter().any(|axis| {
            let neighbour = |step: i64| (cell[axis] + step).rem_euclid(1 << bits);
            edge(axis, neighbour(1) + 1, bits) < high[axis] || edge(axis, neighbour(-1), bits) > low[axis]
        });
        bits -= u32::from(is_too_fine && bits > 1);
        let (cell, mut ranges, mut len) = (cell_of(centre, LIMITS, bits), [(0, 0); CELLS.len()], 0);
        for steps in CELLS {
            let is_beyond = |axis: usize| match steps[axis] {
                -1 => edge(axis, cell[axis], bits) < low[axis],
                1 => edge(axis, cell[axis] + 1, bits) > high[axis],
                _ => false,
            };
            // Only the neighbours wrap around. The centre's own cell must not, because a point exactly on the
            // eastern or northern limit is encoded in a cell just beyond the grid.
            let code = interleave([0, 1].map(|axis| match steps[axis] {
                0 => cell[axis],
                step => (cell[axis] + step).rem_euclid(1 << bits),
            }));
            let range = (code << (2 * (BITS - bits)), (code + 1) << (2 * (BITS - bits)));
            if (bits < 2 || !(0..2).any(is_beyond)) && !ranges[..len].contains(&range) {
                ranges[len] = range;
                len += 1;
            }
        }
        ranges.into_iter().take(len)
    }
}

/// Returns the number of bits per axis for a grid whose cells are about as large as `reach_m`. Cells get
/// narrower towards the poles, so fewer bits are used there.
fn grid_bits(reach_m: f64, latitude: f64) -> u32 {
    let doublings = (0..32).take_while(|n| reach_m * f64::from(1u32 << *n) < MERCATOR_MAX_M).count() as u32;
    doublings
        .saturating_sub(1 + u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0))
        .clamp(1, BITS)
}

/// Returns the column and the row of `point`, in a grid with `bits` bits per axis.
fn cell_of(point: Point, limits: Point, bits: u32) -> [i64; 2] {
    [0, 1].map(|axis| ((point[axis] + limits[axis]) / (2.0 * limits[axis]) * f64::from(1 << bits)) as i64)
}

/// Returns the coordinate in degrees at which column (axis 0) or row (axis 1) `number` begins.
#[inline]
fn edge(axis: usize, number: i64, bits: u32) -> f64 {
    -LIMITS[axis] + number as f64 / f64::from(1 << bits) * (2.0 * LIMITS[axis])
}

/// Interleaves the column into the odd bits and the row into the even bits.
fn interleave(cell: [i64; 2]) -> u64 {
    let spread =
        |number: i64| (0..5).rfold(number as u64, |bits, n: usize| (bits | bits << (1 << n)) & GROUPS[n]);
    spread(cell[0]) << 1 | spread(cell[1])
}

/// Encodes `point`, which must be within [`LIMITS`], as a score.
pub(super) fn score_of(point: Point) -> Score {
    Score::ONE.times(interleave(cell_of(point, LIMITS, BITS)) as f64)
}

/// Decodes `score` to the centre of its cell.
#[inline]
pub(super) fn position(score: Score) -> Point {
    let code = score.value() as i64 as u64;
    [0, 1].map(|axis: usize| {
        let spread = (code >> (1 - axis)) & GROUPS[0];
        let number = (0..5).fold(spread, |bits, n: usize| (bits | bits >> (1 << n)) & GROUPS[n + 1]) as i64;
        ((edge(axis, number, BITS) + edge(axis, number + 1, BITS)) / 2.0).clamp(-LIMITS[axis], LIMITS[axis])
    })
}

/// Returns the standard geohash of `point`. A score has only enough bits for ten characters, so the eleventh
/// is always `0`.
pub(super) fn geohash(point: Point) -> [u8; 11] {
    const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
    let code = interleave(cell_of(point, [180.0, 90.0], BITS));
    std::array::from_fn(|n| if n < 10 { LETTERS[(code >> (47 - 5 * n)) as usize & 31] } else { b'0' })
}

/// Returns the north-south distance between two points, in metres.
#[inline]
fn meridian_distance(from: Point, to: Point) -> f64 {
    EARTH_RADIUS_M * (to[1] * RADIANS - from[1] * RADIANS).abs()
}

/// Returns the distance between two points in metres, by the haversine formula.
pub(super) fn distance(from: Point, to: Point) -> f64 {
    let half_sine = |axis: usize| ((to[axis] * RADIANS - from[axis] * RADIANS) / 2.0).sin();
    let east = half_sine(0);
    if east == 0.0 {
        return meridian_distance(from, to);
    }
    let north = half_sine(1);
    let haversine = north * north + (from[1] * RADIANS).cos() * (to[1] * RADIANS).cos() * east * east;
    2.0 * EARTH_RADIUS_M * haversine.sqrt().min(1.0).asin()
}

/// Averages `corners` as 3D unit vectors, and projects the result back onto the sphere.
pub(super) fn centroid(corners: &[Point]) -> Point {
    let mut sum = [0.0; 3];
    for [longitude, latitude] in corners.iter().map(|point| point.map(|degrees| degrees * RADIANS)) {
        let unit = [latitude.cos() * longitude.cos(), latitude.cos() * longitude.sin(), latitude.sin()];
        sum.iter_mut().zip(unit).for_each(|(sum, part)| *sum += part);
    }
    let [x, y, z]: [f64; 3] = sum.map(|sum| sum / corners.len() as f64);
    [y.atan2(x) / RADIANS, z.atan2((x * x + y * y).sqrt()) / RADIANS]
}
