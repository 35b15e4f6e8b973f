//! Command table rows for the geo commands.

use super::query::{Command, Form, Stores};
use super::{geoadd, geodist, geohash, geopos, search};
use crate::commands::Args;
use crate::commands::framework::table::{
    Advertised, Arg, ArgKind, Flags, Group, Handler, KeyPositions, KeySpec, KeyUse, Keys, Spec,
};
use std::ops::Range;

const ROW: Spec = Spec { group: Group::Geo, ..Spec::DEFAULT };

const BY_POINT: Command = Command(Form::AroundPoint, Stores::IfAsked);
const BY_POINT_RO: Command = Command(Form::AroundPoint, Stores::Never);
const BY_MEMBER: Command = Command(Form::AroundMember, Stores::IfAsked);
const BY_MEMBER_RO: Command = Command(Form::AroundMember, Stores::Never);
const SEARCH: Command = Command(Form::Options, Stores::Never);
const SEARCH_STORE: Command = Command(Form::Options, Stores::Always);

const SEARCH_COST: &str = "O(log(n)+m*log(m)), n = members, m = members in and near the area";

const MEMBER: Arg = Arg::string("member");
const LONGITUDE: Arg = Arg::new("longitude", ArgKind::Double);
const LATITUDE: Arg = Arg::new("latitude", ArgKind::Double);
const RADIUS: Arg = Arg::new("radius", ArgKind::Double);
const UNIT: Arg = Arg::one_of(
    "unit",
    &[Arg::word("m", "M"), Arg::word("km", "KM"), Arg::word("ft", "FT"), Arg::word("mi", "MI")],
);
const WITHCOORD: Arg = Arg::word("withcoord", "WITHCOORD").optional();
const WITHDIST: Arg = Arg::word("withdist", "WITHDIST").optional();
const WITHHASH: Arg = Arg::word("withhash", "WITHHASH").optional();
const LIMIT: Arg = Arg::integer("count").with_token("COUNT");
const ANY: Arg = Arg::word("any", "ANY").optional();
const COUNT: Arg = Arg::block("count-block", &[LIMIT, ANY]).optional();
const COUNT_OF_RADIUS: Arg = Arg::block("count-block", &[LIMIT, ANY.since("6.2.0")]).optional();
const ORDER: Arg = Arg::one_of("order", &[Arg::word("asc", "ASC"), Arg::word("desc", "DESC")]).optional();
const STORE: Arg = Arg::key("storekey").with_token("STORE").optional();
const STOREDIST: Arg = Arg::key("storedistkey").with_token("STOREDIST").optional();
const FROM: Arg = Arg::one_of(
    "from",
    &[
        MEMBER.with_token("FROMMEMBER"),
        Arg::block("fromlonlat", &[LONGITUDE, LATITUDE]).with_token("FROMLONLAT"),
    ],
);
const CIRCLE: Arg = Arg::block("circle", &[RADIUS.with_token("BYRADIUS"), UNIT]);
const BOX: Arg = Arg::block(
    "box",
    &[Arg::new("width", ArgKind::Double).with_token("BYBOX"), Arg::new("height", ArgKind::Double), UNIT],
);
const POLYGON: Arg = Arg::block(
    "polygon",
    &[
        Arg::integer("num-vertices").with_token("BYPOLYGON"),
        Arg::block("vertices", &[LONGITUDE, LATITUDE]).multiple(),
    ],
);
const BY: Arg = Arg::one_of("by", &[CIRCLE, BOX, POLYGON.since("9.0.0")]);

const fn destination(shown: Advertised, find: fn(Args<'_>) -> Range<usize>) -> KeySpec {
    KeySpec::new(KeyPositions::Chosen { advertised: shown, find }, KeyUse::REPLACES)
}

pub(crate) static ROWS: &[Spec] = &[
    Spec {
        name: "geoadd",
        arity: -5,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::CHANGES,
        since: "3.2.0",
        complexity: "O(m*log(n)), n = members, m = members given",
        summary: "Adds members with their positions to a sorted set",
        args: &[
            Arg::key("key"),
            Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")])
                .since("6.2.0")
                .optional(),
            Arg::word("change", "CH").since("6.2.0").optional(),
            Arg::block("data", &[LONGITUDE, LATITUDE, MEMBER]).multiple(),
        ],
        run: Handler::Data(geoadd),
        ..ROW
    },
    Spec {
        name: "geodist",
        arity: -4,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "3.2.0",
        summary: "Returns the distance between two members",
        args: &[Arg::key("key"), Arg::string("member1"), Arg::string("member2"), UNIT.optional()],
        run: Handler::Data(geodist),
        ..ROW
    },
    Spec {
        name: "geohash",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "3.2.0",
        complexity: "O(n), n = members given",
        summary: "Returns the positions of members as geohash strings",
        args: &[Arg::key("key"), MEMBER.multiple()],
        run: Handler::Data(geohash),
        ..ROW
    },
    Spec {
        name: "geopos",
        arity: -2,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "3.2.0",
        complexity: "O(n), n = members given",
        summary: "Returns the longitude and latitude of members",
        args: &[Arg::key("key"), MEMBER.multiple()],
        run: Handler::Data(geopos),
        ..ROW
    },
    Spec {
        name: "georadius",
        deprecated: Some(("6.2.0", "`GEOSEARCH` or `GEOSEARCHSTORE`")),
        arity: -6,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[
            KeySpec::at(1, KeyUse::READS),
            destination(Advertised::After("STORE", 6), |args| BY_POINT.key_after(args, "STORE")),
            destination(Advertised::After("STOREDIST", 6), |args| BY_POINT.key_after(args, "STOREDIST")),
        ]),
        since: "3.2.0",
        complexity: SEARCH_COST,
        summary: "Finds the members around a point, and can store them",
        args: &[
            Arg::key("key"),
            LONGITUDE,
            LATITUDE,
            RADIUS,
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT_OF_RADIUS,
            ORDER,
            STORE,
            STOREDIST,
        ],
        work: Some(|args, value| search::work(BY_POINT, args, value)),
        run: Handler::Data(|ctx, args| search::run(BY_POINT, ctx, args)),
        ..ROW
    },
    Spec {
        name: "georadius_ro",
        deprecated: Some(("6.2.0", "`GEOSEARCH`")),
        arity: -6,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "3.2.10",
        complexity: SEARCH_COST,
        summary: "GEORADIUS without STORE, so that replicas can serve it",
        args: &[
            Arg::key("key"),
            LONGITUDE,
            LATITUDE,
            RADIUS,
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT_OF_RADIUS,
            ORDER,
        ],
        work: Some(|args, value| search::work(BY_POINT_RO, args, value)),
        run: Handler::Data(|ctx, args| search::run(BY_POINT_RO, ctx, args)),
        ..ROW
    },
    Spec {
        name: "georadiusbymember",
        deprecated: Some(("6.2.0", "`GEOSEARCH` or `GEOSEARCHSTORE`")),
        arity: -5,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[
            KeySpec::at(1, KeyUse::READS),
            destination(Advertised::After("STORE", 5), |args| BY_MEMBER.key_after(args, "STORE")),
            destination(Advertised::After("STOREDIST", 5), |args| BY_MEMBER.key_after(args, "STOREDIST")),
        ]),
        since: "3.2.0",
        complexity: SEARCH_COST,
        summary: "Finds the members around a member, and can store them",
        args: &[
            Arg::key("key"),
            MEMBER,
            RADIUS,
            UNIT,
            WITHCOORD,
            WITHDIST,
            WITHHASH,
            COUNT,
            ORDER,
            STORE,
            STOREDIST,
        ],
        work: Some(|args, value| search::work(BY_MEMBER, args, value)),
        run: Handler::Data(|ctx, args| search::run(BY_MEMBER, ctx, args)),
        ..ROW
    },
    Spec {
        name: "georadiusbymember_ro",
        deprecated: Some(("6.2.0", "`GEOSEARCH`")),
        arity: -5,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "3.2.10",
        complexity: SEARCH_COST,
        summary: "GEORADIUSBYMEMBER without STORE, so that replicas can serve it",
        args: &[Arg::key("key"), MEMBER, RADIUS, UNIT, WITHCOORD, WITHDIST, WITHHASH, COUNT, ORDER],
        work: Some(|args, value| search::work(BY_MEMBER_RO, args, value)),
        run: Handler::Data(|ctx, args| search::run(BY_MEMBER_RO, ctx, args)),
        ..ROW
    },
    Spec {
        name: "geosearch",
        arity: -7,
        flags: Flags::READONLY,
        keys: Keys::READS,
        since: "6.2.0",
        complexity: SEARCH_COST,
        summary: "Finds the members in a circle, a box or a polygon",
        args: &[Arg::key("key"), FROM, BY, ORDER, COUNT, WITHCOORD, WITHDIST, WITHHASH],
        work: Some(|args, value| search::work(SEARCH, args, value)),
        run: Handler::Data(|ctx, args| search::run(SEARCH, ctx, args)),
        ..ROW
    },
    Spec {
        name: "geosearchstore",
        arity: -8,
        flags: Flags::WRITE.union(Flags::DENYOOM),
        keys: Keys::of(&[KeySpec::at(1, KeyUse::REPLACES), KeySpec::at(2, KeyUse::READS)]),
        since: "6.2.0",
        complexity: SEARCH_COST,
        summary: "Stores the members in a circle, a box or a polygon in another key",
        args: &[
            Arg::key("destination"),
            Arg::key("source"),
            FROM,
            BY,
            ORDER,
            COUNT,
            Arg::word("storedist", "STOREDIST").optional(),
        ],
        work: Some(|args, value| search::work(SEARCH_STORE, args, value)),
        run: Handler::Data(|ctx, args| search::run(SEARCH_STORE, ctx, args)),
        ..ROW
    },
];
