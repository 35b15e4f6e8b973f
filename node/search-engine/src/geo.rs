//! Points and circles on the earth, with the radius and the limits that Redis uses.

use crate::Error;
use crate::arguments::Arguments;
use crate::query::NumberRange;
use capstan_node_resp::numbers::text::parse_float;
use std::fmt;
use std::ops::Bound::Included;
use std::ops::RangeInclusive;

const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const LONGITUDES: RangeInclusive<f64> = -180.0..=180.0;
const LATITUDES: RangeInclusive<f64> = -85.051_128_78..=85.051_128_78;
const METERS_PER_UNIT: &[(&str, f64)] = &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];

/// In degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Point {
    pub(crate) longitude: f64,
    pub(crate) latitude: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Circle {
    center: Point,
    radius_meters: f64,
}

impl fmt::Display for Circle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{} --> {} m", self.center.longitude, self.center.latitude, self.radius_meters)
    }
}

impl Point {
    /// Parses a longitude and a latitude that are separated by a comma or a space.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let mut numbers =
            text.split(|byte| b", ".contains(byte)).filter(|part| !part.is_empty()).map(parse_float);
        let (longitude, latitude) = (numbers.next()??, numbers.next()??);
        let is_valid =
            numbers.next().is_none() && LONGITUDES.contains(&longitude) && LATITUDES.contains(&latitude);
        is_valid.then_some(Self { longitude, latitude })
    }

    /// Reads packed numbers, each latitude before its longitude.
    pub(crate) fn unpack(bytes: &[u8]) -> impl Iterator<Item = Self> {
        let mut numbers = crate::packed::numbers(bytes);
        std::iter::from_fn(move || Some(Self { latitude: numbers.next()?, longitude: numbers.next()? }))
    }

    pub(crate) fn meters_to(self, other: Self) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let narrowing = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(other.latitude - self.latitude)
            + narrowing * haversine(other.longitude - self.longitude);
        2.0 * EARTH_RADIUS_METERS * sum.sqrt().min(1.0).asin()
    }
}

impl Circle {
    /// Reads `longitude latitude radius unit`.
    pub(crate) fn parse(arguments: &mut Arguments<'_>) -> Result<Self, Error> {
        let longitude = arguments.number("the longitude", LONGITUDES)?;
        let latitude = arguments.number("the latitude", LATITUDES)?;
        let radius = arguments.number("the radius", 0.0..=f64::INFINITY)?;
        Ok(Self {
            center: Point { longitude, latitude },
            radius_meters: radius * arguments.choice("the unit", METERS_PER_UNIT)?,
        })
    }

    pub(crate) fn contains(self, point: Point) -> bool {
        self.center.meters_to(point) <= self.radius_meters
    }

    /// Returns a range with the latitudes of all points in the circle.
    pub(crate) fn latitudes(self) -> NumberRange {
        const ROUNDING_MARGIN: f64 = 1e-9;
        let reach = (self.radius_meters / EARTH_RADIUS_METERS).to_degrees() + ROUNDING_MARGIN;
        (Included(self.center.latitude - reach), Included(self.center.latitude + reach))
    }
}
