//! Command table rows for HIMPORT.

use crate::commands::framework::help;
use crate::commands::framework::table::{Arg, Flags, Group, Handler, KeySpec, KeyUse, Keys, Spec};

const ROW: Spec = Spec { container: "himport", group: Group::Hash, since: "8.10.0", ..Spec::DEFAULT };
const FIELDSET: Arg = Arg::string("fieldset-name");

pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "himport",
    container: "",
    arity: -2,
    complexity: "That of the subcommand",
    summary: "Creates hashes whose field names the connection has sent once",
    subcommands: &[
        Spec {
            name: "discard",
            arity: 3,
            summary: "Removes a fieldset of this connection",
            args: &[FIELDSET],
            run: Handler::Node(super::discard),
            ..ROW
        },
        Spec {
            name: "discardall",
            arity: 2,
            complexity: "O(n), n = fieldsets",
            summary: "Removes all fieldsets of this connection",
            run: Handler::Node(super::discard_all),
            ..ROW
        },
        Spec {
            name: "help",
            arity: 2,
            flags: Flags::LOADING.union(Flags::STALE),
            summary: "Lists these subcommands",
            run: Handler::Data(help::show),
            ..ROW
        },
        Spec {
            name: "prepare",
            arity: -4,
            complexity: "O(n*log(n)), n = fields",
            summary: "Names a list of fields, for HIMPORT SET on this connection",
            args: &[FIELDSET, Arg::string("field").multiple()],
            run: Handler::Node(super::prepare),
            ..ROW
        },
        Spec {
            name: "set",
            arity: -5,
            flags: Flags::WRITE.union(Flags::DENYOOM),
            keys: Keys::of(&[KeySpec::at(2, KeyUse::REPLACES)]),
            complexity: "O(n), n = fields",
            summary: "Creates or replaces a hash, given one value for each field of a fieldset",
            args: &[Arg::key("key"), FIELDSET, Arg::string("value").multiple()],
            run: Handler::Node(super::set),
            ..ROW
        },
    ],
    ..ROW
}];
