//! The command table rows of ACL and its subcommands.

use super::{change, show};
use crate::commands::framework::help;
use crate::commands::{Arg, Flags, Group, Handler, Spec};

const ANYONE: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE);
const ADMIN: Flags = ANYONE.union(Flags::ADMIN);
/// Command tips that make clients send an ACL change to every node. In a cluster, the first node commits the
/// change, and the others find nothing left to do.
const TO_ALL: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

/// The defaults for the rows of this family.
const BASE: Spec =
    Spec { container: "acl", arity: 2, flags: ADMIN, group: Group::Server, since: "6.0.0", ..Spec::DEFAULT };

/// The command table rows of this family.
pub(crate) static ROWS: &[Spec] = &[Spec {
    name: "acl",
    container: "",
    arity: -2,
    flags: Flags::empty(),
    complexity: "That of the subcommand",
    summary: "Manages users and their permissions",
    subcommands: SUBCOMMANDS,
    ..BASE
}];

static SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "cat",
        arity: -2,
        flags: ANYONE,
        complexity: "O(n), n = commands",
        summary: "Lists the ACL categories, or the commands in one category",
        args: &[Arg::string("category").optional()],
        run: Handler::Node(show::cat),
        ..BASE
    },
    Spec {
        name: "deluser",
        arity: -3,
        flags: ADMIN.union(Flags::LONG),
        complexity: "O(n), n = users and clients",
        summary: "Deletes users, and disconnects their clients",
        args: &[Arg::string("username").multiple()],
        tips: TO_ALL,
        run: Handler::Node(change::deluser),
        ..BASE
    },
    Spec {
        name: "dryrun",
        arity: -4,
        since: "7.0.0",
        summary: "Checks whether a user may run a command, without running it",
        args: &[Arg::string("username"), Arg::string("command"), Arg::string("arg").optional().multiple()],
        run: Handler::Node(show::dryrun),
        ..BASE
    },
    Spec {
        name: "genpass",
        arity: -2,
        flags: ANYONE,
        summary: "Returns a random password",
        args: &[Arg::integer("bits").optional()],
        run: Handler::Node(show::genpass),
        ..BASE
    },
    Spec {
        name: "getuser",
        arity: 3,
        complexity: "O(n), n = rules of the user",
        summary: "Shows the rules of a user",
        args: &[Arg::string("username")],
        run: Handler::Node(show::getuser),
        ..BASE
    },
    Spec {
        name: "help",
        flags: Flags::LOADING.union(Flags::STALE),
        summary: "Lists these subcommands",
        run: Handler::Data(help::show),
        ..BASE
    },
    Spec {
        name: "list",
        flags: ADMIN.union(Flags::LONG),
        complexity: "O(n), n = users",
        summary: "Shows all users as the lines of an ACL file",
        run: Handler::Node(show::list),
        ..BASE
    },
    Spec {
        name: "load",
        flags: ADMIN.union(Flags::LONG),
        complexity: "O(n), n = users and clients",
        summary: "Replaces all users with those of the ACL file",
        run: Handler::Node(change::load),
        ..BASE
    },
    Spec {
        name: "log",
        arity: -2,
        complexity: "O(n), n = entries shown",
        summary: "Shows the commands and logins that this node has refused",
        args: &[Arg::one_of("operation", &[Arg::integer("count"), Arg::word("reset", "RESET")]).optional()],
        run: Handler::Node(show::log),
        ..BASE
    },
    Spec {
        name: "save",
        flags: ADMIN.union(Flags::LONG),
        complexity: "O(n), n = users",
        summary: "Writes all users into the ACL file",
        tips: TO_ALL,
        run: Handler::Node(change::save),
        ..BASE
    },
    Spec {
        name: "setuser",
        arity: -3,
        flags: ADMIN.union(Flags::LONG),
        complexity: "O(n), n = rules, users and clients",
        summary: "Creates a user, or changes its rules",
        args: &[Arg::string("username"), Arg::string("rule").optional().multiple()],
        tips: TO_ALL,
        run: Handler::Node(change::setuser),
        ..BASE
    },
    Spec {
        name: "users",
        complexity: "O(n), n = users",
        summary: "Lists the names of all users",
        run: Handler::Node(show::users),
        ..BASE
    },
    Spec {
        name: "whoami",
        flags: ANYONE,
        summary: "Returns the user of this connection",
        run: Handler::Node(show::whoami),
        ..BASE
    },
];
