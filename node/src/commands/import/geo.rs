//! Replays the geo searches that store their result. GEOADD needs nothing: it is logged as ZADD.
//!
//! A score is a cell of a grid of 2^26 by 2^26, with the bits of column and row interleaved. A search visits the coarser
//! cell around its centre and that cell's neighbours. Size and order of the cells are those of Redis, because they decide
//! which members `COUNT n ANY` finds.

use super::Filling;
use crate::commands::{Args, Outcome};
use crate::resp::Error;
use crate::store::object::{Score, Value, zset};

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// Half the equator in the Mercator projection.
const MERCATOR_MAX_M: f64 = 20_037_726.37;
const RADIANS: f64 = std::f64::consts::PI / 180.0;
/// The greatest longitude and latitude.
const LIMITS: Point = [180.0, 85.051_128_78];
/// The bits of a column or row in a score.
const BITS: u32 = 26;
/// Steps east and north from the centre's cell, in the order of the search.
const CELLS: [[i64; 2]; 9] = [[0, 0], [0, 1], [0, -1], [1, 0], [-1, 0], [1, 1], [-1, 1], [1, -1], [-1, -1]];

/// Longitude and latitude, in degrees.
type Point = [f64; 2];

/// What is searched; lengths are in the search's unit.
enum Shape {
    Circle(f64),
    Box { width: f64, height: f64 },
    Polygon(Vec<Point>),
}

/// A search and where its result goes.
struct Search<'a> {
    source: &'a [u8],
    destination: Option<&'a [u8]>,
    /// The member that is the centre, if one is.
    member: Option<&'a [u8]>,
    centre: Point,
    shape: Shape,
    unit_m: f64,
    count: usize,
    takes_any: bool,
    takes_farthest: bool,
    stores_distance: bool,
}

/// `GEOSEARCHSTORE`, and `GEORADIUS` or `GEORADIUSBYMEMBER` with `STORE` or `STOREDIST`
pub(super) fn store(filling: &mut Filling<'_>, args: Args<'_>) -> Outcome {
    let mut search = Search::read(args)?;
    let members = match filling.source(search.source)?.map(Value::of) {
        Some(Value::Zset(zset)) => {
            if let Some(member) = search.member {
                search.centre = position(zset.score(member).ok_or_else(|| Error::err("no such member"))?);
            }
            search.run(zset)
        }
        Some(Value::Text(_) | Value::Hash(_) | Value::List(_) | Value::Set(_) | Value::Stream(_)) => {
            return Err(Error::WrongType);
        }
        None => Vec::new(),
    };
    if let Some(destination) = search.destination {
        filling.set_sorted(destination, &members);
    }
    Ok(())
}

impl<'a> Search<'a> {
    fn read(args: Args<'a>) -> Result<Self, Error> {
        let mut search = Self {
            source: args.at(1),
            destination: None,
            member: None,
            centre: [0.0; 2],
            shape: Shape::Circle(0.0),
            unit_m: 1.0,
            count: usize::MAX,
            takes_any: false,
            takes_farthest: false,
            stores_distance: false,
        };
        let mut at = 2;
        if args.is(0, "GEOSEARCHSTORE") {
            (search.destination, search.source, at) = (Some(args.at(1)), args.at(2), 3);
        } else {
            let from: &[u8] = if args.is(0, "GEORADIUS") { b"FROMLONLAT" } else { b"FROMMEMBER" };
            at += search.read_option(from, args, at)?;
            at += search.read_option(b"BYRADIUS", args, at)?;
        }
        while at < args.len() {
            at += 1 + search.read_option(&args.at(at).to_ascii_uppercase(), args, at + 1)?;
        }
        Ok(search)
    }

    /// Reads the operands of an option, which begin at `at`, and says how many they are.
    fn read_option(&mut self, name: &[u8], args: Args<'a>, at: usize) -> Result<usize, Error> {
        let operands = match name {
            b"FROMMEMBER" => {
                self.member = args.get(at);
                1
            }
            b"FROMLONLAT" => {
                self.centre = point(args, at)?;
                2
            }
            b"BYRADIUS" => {
                (self.shape, self.unit_m) = (Shape::Circle(args.float(at)?), unit_m(args, at + 1)?);
                2
            }
            b"BYBOX" => {
                self.shape = Shape::Box { width: args.float(at)?, height: args.float(at + 1)? };
                self.unit_m = unit_m(args, at + 2)?;
                3
            }
            b"BYPOLYGON" => {
                let corners = (0..args.count(at)?).map(|n| point(args, at + 1 + 2 * n));
                let corners = corners.collect::<Result<Vec<_>, _>>()?;
                let operands = 1 + 2 * corners.len();
                (self.centre, self.shape) = (centroid(&corners), Shape::Polygon(corners));
                operands
            }
            b"COUNT" => {
                self.count = args.count(at)?;
                1
            }
            b"STORE" | b"STOREDIST" if !args.is(0, "GEOSEARCHSTORE") => {
                (self.destination, self.stores_distance) = (args.get(at), name == b"STOREDIST");
                1
            }
            _ => {
                match name {
                    b"STOREDIST" => self.stores_distance = true,
                    b"ANY" => self.takes_any = true,
                    b"ASC" | b"DESC" => self.takes_farthest = name == b"DESC",
                    _ => return Err(Error::Syntax),
                }
                0
            }
        };
        Ok(operands)
    }

    fn run(&self, zset: zset::View<'_>) -> Vec<(Vec<u8>, Score)> {
        let rank = |bound: u64| zset.partition(|(_, score)| score.value() < bound as f64);
        let mut found: Vec<(&[u8], Score, f64)> = self
            .score_ranges()
            .into_iter()
            .flat_map(|(from, to)| zset.range(rank(from), rank(to)))
            .filter_map(|(member, score)| Some((member, score, self.distance_if_inside(position(score))?)))
            .take(if self.takes_any { self.count } else { usize::MAX })
            .collect();
        found.sort_by(|a, b| if self.takes_farthest { b.2.total_cmp(&a.2) } else { a.2.total_cmp(&b.2) });
        let stored = |score, metres: f64| {
            if self.stores_distance { Score::ONE.times(metres / self.unit_m) } else { score }
        };
        found
            .into_iter()
            .take(self.count)
            .map(|(member, score, metres)| (member.to_vec(), stored(score, metres)))
            .collect()
    }

    fn distance_if_inside(&self, point: Point) -> Option<f64> {
        let metres = distance(self.centre, point);
        let is_inside = match &self.shape {
            Shape::Circle(radius) => metres <= radius * self.unit_m,
            Shape::Box { width, height } => {
                distance(point, [point[0], self.centre[1]]) <= height * self.unit_m / 2.0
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
        is_inside.then_some(metres)
    }

    /// The south-western and north-eastern corners around the shape, and how many metres it reaches from its centre.
    fn extent(&self) -> (Point, Point, f64) {
        let (east, north, reach) = match &self.shape {
            Shape::Circle(radius) => (*radius, *radius, *radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0, (width / 2.0).hypot(height / 2.0)),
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

    /// The scores of each cell that is visited: from the first up to the second.
    fn score_ranges(&self) -> Vec<(u64, u64)> {
        let (low, high, reach) = self.extent();
        let cell_at = |bits: u32| {
            [0, 1].map(|axis| {
                ((self.centre[axis] + LIMITS[axis]) / (2.0 * LIMITS[axis]) * f64::from(1 << bits)) as i64
            })
        };
        let mut bits = grid_bits(reach, self.centre[1]);
        let is_too_fine = [0, 1].into_iter().any(|axis| {
            let neighbour = |step: i64| (cell_at(bits)[axis] + step).rem_euclid(1 << bits);
            edge(axis, neighbour(1) + 1, bits) < high[axis] || edge(axis, neighbour(-1), bits) > low[axis]
        });
        bits -= u32::from(is_too_fine && bits > 1);
        let (cell, mut ranges) = (cell_at(bits), Vec::new());
        for steps in CELLS {
            let is_beyond = |axis: usize| match steps[axis] {
                -1 => edge(axis, cell[axis], bits) < low[axis],
                1 => edge(axis, cell[axis] + 1, bits) > high[axis],
                _ => false,
            };
            let [column, row] =
                [0, 1].map(|axis| (cell[axis] + steps[axis]).rem_euclid(1 << bits).unsigned_abs());
            let code = (0..bits)
                .fold(0, |code, bit| code | ((((column >> bit) & 1) * 2 + ((row >> bit) & 1)) << (2 * bit)));
            let range = (code << (2 * (BITS - bits)), (code + 1) << (2 * (BITS - bits)));
            if (bits < 2 || !(0..2).any(is_beyond)) && !ranges.contains(&range) {
                ranges.push(range);
            }
        }
        ranges
    }
}

/// The bits of a column or row in a grid whose cells are about as large as a search. Cells narrow towards the poles.
fn grid_bits(reach_m: f64, latitude: f64) -> u32 {
    let doublings = (0..64).take_while(|n| reach_m * 2f64.powi(*n) < MERCATOR_MAX_M).count() as u32;
    doublings
        .saturating_sub(1 + u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0))
        .clamp(1, BITS)
}

/// Where a column (axis 0) or a row (axis 1) begins.
fn edge(axis: usize, number: i64, bits: u32) -> f64 {
    -LIMITS[axis] + number as f64 / f64::from(1 << bits) * (2.0 * LIMITS[axis])
}

/// The middle of a score's cell.
fn position(score: Score) -> Point {
    let code = score.value() as i64;
    [0, 1].map(|axis: usize| {
        let number =
            (0..32).fold(0, |number, bit: usize| number | (((code >> (2 * bit + 1 - axis)) & 1) << bit));
        ((edge(axis, number, BITS) + edge(axis, number + 1, BITS)) / 2.0).clamp(-LIMITS[axis], LIMITS[axis])
    })
}

/// In metres, by the haversine formula.
fn distance(from: Point, to: Point) -> f64 {
    let [from, to] = [from, to].map(|point| point.map(|degrees| degrees * RADIANS));
    let [east, north] = [0, 1].map(|axis| ((to[axis] - from[axis]) / 2.0).sin());
    if east == 0.0 {
        return EARTH_RADIUS_M * (to[1] - from[1]).abs();
    }
    2.0 * EARTH_RADIUS_M * (north * north + from[1].cos() * to[1].cos() * east * east).sqrt().asin()
}

/// The point above the mean of the corners in space.
fn centroid(corners: &[Point]) -> Point {
    let mut sum = [0.0; 3];
    for [longitude, latitude] in corners.iter().map(|point| point.map(|degrees| degrees * RADIANS)) {
        let unit = [latitude.cos() * longitude.cos(), latitude.cos() * longitude.sin(), latitude.sin()];
        sum.iter_mut().zip(unit).for_each(|(sum, part)| *sum += part);
    }
    let [x, y, z]: [f64; 3] = sum.map(|sum| sum / corners.len() as f64);
    [y.atan2(x) / RADIANS, z.atan2((x * x + y * y).sqrt()) / RADIANS]
}

fn point(args: Args<'_>, at: usize) -> Result<Point, Error> {
    let point = [args.float(at)?, args.float(at + 1)?];
    let is_valid = point[0].abs() <= LIMITS[0] && point[1].abs() <= LIMITS[1];
    is_valid.then_some(point).ok_or_else(|| Error::err("invalid longitude,latitude pair"))
}

fn unit_m(args: Args<'_>, at: usize) -> Result<f64, Error> {
    let units = [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)];
    units.into_iter().find_map(|(name, metres)| args.is(at, name).then_some(metres)).ok_or(Error::Syntax)
}
