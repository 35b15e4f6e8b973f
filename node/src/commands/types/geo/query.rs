//! Parses the arguments of the geo searches, with Redis' error texts and order of checks. Performs no I/O.

use super::grid::{self, Area, LIMITS, Point, Shape};
use crate::commands::Args;
use capstan_node_resp::Error;
use capstan_node_store::object::zset::View;
use std::ops::Range;

/// How a command specifies its search area.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// GEORADIUS: `key longitude latitude radius unit`.
    AroundPoint,
    /// GEORADIUSBYMEMBER: `key member radius unit`.
    AroundMember,
    /// GEOSEARCH: with the `FROM...` and `BY...` options.
    Options,
}

/// Whether a command stores its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stores {
    Never,
    /// Only with the option STORE or STOREDIST.
    IfAsked,
    /// Always, in the first key. The second key is the source.
    Always,
}

/// Identifies a search command by its syntax and by whether it stores its result.
#[derive(Debug, Clone, Copy)]
pub(super) struct Command(pub(super) Form, pub(super) Stores);

impl Command {
    /// Returns the index of the source key among the command's keys.
    pub(super) fn source(self) -> usize {
        usize::from(self.1 == Stores::Always)
    }

    fn options_at(self) -> usize {
        match self.0 {
            Form::AroundPoint => 6,
            Form::AroundMember => 5,
            Form::Options => 2 + self.source(),
        }
    }

    /// Returns the argument index of the key after the last `word` (STORE or STOREDIST) in a GEORADIUS or
    /// GEORADIUSBYMEMBER, as a range. The range is empty if there is no such key.
    pub(super) fn key_after(self, args: Args<'_>, word: &str) -> Range<usize> {
        let (mut at, mut found) = (self.options_at(), 0..0);
        while at + 1 < args.len() {
            if args.is(at, word) {
                found = at + 1..at + 2;
            }
            at += 1 + usize::from(["COUNT", "STORE", "STOREDIST"].iter().any(|word| args.is(at, word)));
        }
        found
    }
}

/// The order of a result, by distance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Nearest,
    Farthest,
}

/// The options that control how the matching members are sorted, limited, and returned or stored.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) order: Option<Order>,
    pub(super) count: Option<usize>,
    /// ANY: stop the search as soon as it has found `count` members.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_hash: bool,
    pub(super) with_position: bool,
    /// The index of the destination key among the command's keys, or `None` if the result is not stored.
    pub(super) destination: Option<usize>,
    pub(super) stores_distance: bool,
}

/// How the centre of a search was specified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Member,
    Point,
    Polygon,
}

/// Parser state: the arguments, and the options parsed so far.
struct Reader<'a> {
    command: Command,
    args: Args<'a>,
    source: Option<View<'a>>,
    origin: Option<Origin>,
    centre: Point,
    /// The shape, and the length of its unit in metres.
    shape: Option<(Shape, f64)>,
    output: Output,
}

/// Parses the arguments of a search in the sorted set `source`. If the key is missing (`source` is `None`),
/// the returned area is meaningless.
pub(super) fn read<'a>(
    command: Command,
    args: Args<'a>,
    source: Option<View<'a>>,
) -> Result<(Area, Output), Error> {
    let output = Output { destination: (command.1 == Stores::Always).then_some(0), ..Output::default() };
    let mut reader = Reader { command, args, source, origin: None, centre: [0.0; 2], shape: None, output };
    match command.0 {
        Form::AroundPoint => {
            reader.read_point(2)?;
            reader.read_circle(4)?;
        }
        Form::AroundMember => {
            reader.read_member(2)?;
            match source {
                Some(_) => reader.read_circle(3)?,
                None => reader.shape = Some((Shape::Circle(0.0), 1.0)),
            }
        }
        Form::Options => {}
    }
    let mut at = command.options_at();
    while at < args.len() {
        at += 1 + reader.read_option(at)?;
    }
    reader.finish()
}

impl Reader<'_> {
    /// Parses the option at `at`, and returns the number of its operands.
    fn read_option(&mut self, at: usize) -> Result<usize, Error> {
        let (args, output) = (self.args, &mut self.output);
        let is = |word: &str, operands: usize| args.is(at, word) && at + operands < args.len();
        if is("WITHDIST", 0) {
            output.with_distance = true;
        } else if is("WITHHASH", 0) {
            output.with_hash = true;
        } else if is("WITHCOORD", 0) {
            output.with_position = true;
        } else if is("ANY", 0) {
            output.takes_any = true;
        } else if is("ASC", 0) {
            output.order = Some(Order::Nearest);
        } else if is("DESC", 0) {
            output.order = Some(Order::Farthest);
        } else if is("STOREDIST", 0) && self.command.1 == Stores::Always {
            output.stores_distance = true;
        } else if is("COUNT", 1) {
            let count = usize::try_from(args.int(at + 1)?).ok().filter(|count| *count > 0);
            output.count = Some(count.ok_or_else(|| Error::err("COUNT must be > 0"))?);
            return Ok(1);
        } else if (is("STORE", 1) || is("STOREDIST", 1)) && self.command.1 == Stores::IfAsked {
            // Among the command's keys, the STORE key (if any) comes before the STOREDIST key.
            output.stores_distance = is("STOREDIST", 1);
            output.destination =
                Some(if output.stores_distance { args.key_count().saturating_sub(1) } else { 1 });
            return Ok(1);
        } else if self.command.0 == Form::Options {
            return self.read_area_option(at);
        } else {
            return Err(Error::Syntax);
        }
        Ok(0)
    }

    /// Like `read_option`, for the options that specify the area. They may be repeated, but conflicting kinds
    /// are a syntax error.
    fn read_area_option(&mut self, at: usize) -> Result<usize, Error> {
        let args = self.args;
        let is = |word: &str, operands: usize| args.is(at, word) && at + operands < args.len();
        if is("FROMMEMBER", 1) && matches!(self.origin, None | Some(Origin::Member)) {
            self.read_member(at + 1).map(|()| 1)
        } else if is("FROMLONLAT", 2) && matches!(self.origin, None | Some(Origin::Point)) {
            self.read_point(at + 1).map(|()| 2)
        } else if is("BYRADIUS", 2) && matches!(self.shape, None | Some((Shape::Circle(_), _))) {
            self.read_circle(at + 1).map(|()| 2)
        } else if is("BYBOX", 3) && matches!(self.shape, None | Some((Shape::Box { .. }, _))) {
            self.read_box(at + 1).map(|()| 3)
        } else if is("BYPOLYGON", 2)
            && matches!((self.origin, &self.shape), (None, None) | (Some(Origin::Polygon), _))
        {
            self.read_polygon(at + 1)
        } else {
            Err(Error::Syntax)
        }
    }

    fn read_member(&mut self, at: usize) -> Result<(), Error> {
        self.origin = Some(Origin::Member);
        if let Some(zset) = self.source {
            let score = zset.score(self.args.at(at));
            self.centre =
                grid::position(score.ok_or_else(|| Error::err("could not decode requested zset member"))?);
        }
        Ok(())
    }

    fn read_point(&mut self, at: usize) -> Result<(), Error> {
        (self.origin, self.centre) = (Some(Origin::Point), point(self.args, at)?);
        Ok(())
    }

    fn read_circle(&mut self, at: usize) -> Result<(), Error> {
        let radius = self.args.float(at).map_err(|_| Error::err("need numeric radius"))?;
        if radius < 0.0 {
            return Err(Error::err("radius cannot be negative"));
        }
        self.shape = Some((Shape::Circle(radius), unit_m(self.args, at + 1)?));
        Ok(())
    }

    fn read_box(&mut self, at: usize) -> Result<(), Error> {
        let width = self.args.float(at).map_err(|_| Error::err("need numeric width"))?;
        let height = self.args.float(at + 1).map_err(|_| Error::err("need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(Error::err("height or width cannot be negative"));
        }
        self.shape = Some((Shape::Box { width, height }, unit_m(self.args, at + 2)?));
        Ok(())
    }

    fn read_polygon(&mut self, at: usize) -> Result<usize, Error> {
        let args = self.args;
        let count = args.int(at).map_err(|_| Error::err("invalid number of vertices"))?;
        let count =
            usize::try_from(count).ok().filter(|count| (3..=(args.len() - at - 1) / 2).contains(count));
        let count = count.ok_or_else(|| Error::err("GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
        let corners = (0..count).map(|n| point(args, at + 1 + 2 * n)).collect::<Result<Vec<_>, _>>()?;
        (self.origin, self.centre) = (Some(Origin::Polygon), grid::centroid(&corners));
        self.shape = Some((Shape::Polygon(corners), 1.0));
        Ok(1 + 2 * count)
    }

    fn finish(self) -> Result<(Area, Output), Error> {
        let Self { command, args, origin, centre, shape, mut output, source: _ } = self;
        if output.destination.is_some() && (output.with_distance || output.with_hash || output.with_position)
        {
            let what =
                if command.1 == Stores::Always { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(Error::err(format!(
                "{what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let one_of = |options: &str| {
            Error::err(format!("exactly one of {options} can be specified for {}", args.at(0).escape_ascii()))
        };
        origin.ok_or_else(|| one_of("FROMMEMBER or FROMLONLAT"))?;
        let (shape, unit_m) = shape.ok_or_else(|| one_of("BYRADIUS and BYBOX"))?;
        if output.takes_any && output.count.is_none() {
            return Err(Error::err("the ANY argument requires COUNT argument"));
        }
        if output.count.is_some() && !output.takes_any {
            output.order.get_or_insert(Order::Nearest);
        }
        Ok((Area { centre, shape, unit_m }, output))
    }
}

/// Parses arguments `at` and `at + 1` as a longitude and a latitude.
pub(super) fn point(args: Args<'_>, at: usize) -> Result<Point, Error> {
    let [longitude, latitude] = [args.float(at)?, args.float(at + 1)?];
    if longitude.abs() > LIMITS[0] || latitude.abs() > LIMITS[1] {
        return Err(Error::err(format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}")));
    }
    Ok([longitude, latitude])
}

/// Parses argument `at` as a unit, and returns its length in metres.
pub(super) fn unit_m(args: Args<'_>, at: usize) -> Result<f64, Error> {
    let units = [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)];
    let unit = units.into_iter().find_map(|(name, metres)| args.is(at, name).then_some(metres));
    unit.ok_or_else(|| Error::err("unsupported unit provided. please use M, KM, FT, MI"))
}
