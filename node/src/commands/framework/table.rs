//! The command table: one static row per command, and the lookup by name.
//!
//! Arity checks, key extraction, COMMAND DOCS, ACL categories and metrics all derive from a command's row. A
//! family is a slice of rows, and `commands/families.rs` lists all families.

use super::work::Work;
use super::{Args, Ctx, DataCtx, Outcome, registered};
use capstan_node_datatype::Descriptor;
use capstan_node_datatype::command::Command;

pub(crate) use super::categories::Categories;
pub(crate) use super::key_specs::{Advertised, KeyPositions, KeySpec, KeyUse, Keys};
pub(crate) use capstan_node_datatype::command::{Arg, ArgKind, Flags};

/// Returns the positions of the arguments that logs must hide, in ascending order.
pub(crate) type FindSecrets = fn(Args<'_>) -> Vec<usize>;

/// A row of the command table: a command, or a subcommand of a container such as CLIENT.
#[derive(Debug)]
pub struct Spec {
    /// The name in lower case. For a subcommand, this excludes the container.
    pub name: &'static str,
    /// The name of a subcommand's container. Empty for a top-level command.
    pub container: &'static str,
    /// The number of arguments, including the name and the container. A negative value `-n` means at least
    /// `n`.
    pub arity: i32,
    pub flags: Flags,
    /// Whether the command writes all keys to an RDB file or stream. Not reported to clients.
    pub dumps_keys: bool,
    /// The positions of the key arguments, and how each key is used.
    pub keys: Keys,
    /// The group that COMMAND DOCS reports.
    pub group: Group,
    /// The ACL categories, if they differ from the group's. Categories implied by the flags are added to
    /// these.
    pub categories: Option<Categories>,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// The time complexity, for COMMAND DOCS.
    pub complexity: &'static str,
    /// A one-line description, for COMMAND DOCS.
    pub summary: &'static str,
    /// The arguments, for COMMAND DOCS.
    pub args: &'static [Arg],
    /// Command tips as Redis lists them (`request_policy:all_shards` …).
    pub tips: &'static [&'static str],
    /// Changes in later Redis versions, as `(version, change)`.
    pub history: &'static [(&'static str, &'static str)],
    /// For a deprecated command, the version that deprecated it and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// The rows of a container's subcommands.
    pub subcommands: &'static [Spec],
    /// Estimates how much work the command does on one key, if that depends on the key's value. A call with a
    /// high estimate is treated like a [`Flags::LONG`] command.
    pub work: Option<Work>,
    /// Finds the arguments that are passwords, for a command whose options must be parsed to find them.
    /// `secrets.rs` handles the other commands.
    pub secrets: Option<FindSecrets>,
    /// The handler.
    pub run: Handler,
}

/// The function of a command. The variant decides how much of the node the function can reach.
#[derive(Debug, Clone, Copy)]
pub enum Handler {
    /// A handler that can use the keyspace and write the reply. The commands of the built-in data types are of
    /// this kind.
    Data(fn(&mut DataCtx<'_, '_>, Args<'_>) -> Outcome),
    /// A handler that can use the whole node and the session.
    Node(fn(&mut Ctx<'_>, Args<'_>) -> Outcome),
    /// A command of a registered data type.
    Registered(&'static Descriptor, &'static Command),
}

impl Handler {
    /// Calls the function with the context that it takes.
    #[inline(always)]
    pub(crate) fn call(self, ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
        match self {
            Self::Data(run) => run(&mut ctx.narrow(), args),
            Self::Node(run) => run(ctx, args),
            Self::Registered(data_type, command) => registered::call(ctx, data_type, command, args),
        }
    }
}

impl Spec {
    /// The default field values, which rows of the command table include with `..Spec::DEFAULT`.
    pub const DEFAULT: Self = Self {
        name: "",
        container: "",
        arity: 1,
        flags: Flags::empty(),
        dumps_keys: false,
        keys: Keys::NONE,
        group: Group::Generic,
        categories: None,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "",
        args: &[],
        tips: &[],
        history: &[],
        deprecated: None,
        subcommands: &[],
        work: None,
        secrets: None,
        run: Handler::Node(container_itself),
    };

    /// Returns the name including any container, such as `get` or `client|kill`.
    #[must_use]
    pub fn full_name(&self) -> String {
        if self.container.is_empty() { self.name.into() } else { format!("{}|{}", self.container, self.name) }
    }

    /// Returns whether `argc` arguments, including the name, satisfy the arity.
    #[inline]
    #[must_use]
    pub const fn accepts_argc(&self, argc: usize) -> bool {
        if self.arity >= 0 { argc == self.arity as usize } else { argc >= self.arity.unsigned_abs() as usize }
    }
}

impl Spec {
    /// Returns whether the command selects keys by their labels.
    #[must_use]
    pub const fn selects_by_labels(&self) -> bool {
        matches!(self.run, Handler::Registered(_, Command { select: Some(_), .. }))
    }

    /// Returns whether the node that gets the command answers for all shards.
    #[must_use]
    pub fn asks_all_shards(&self) -> bool {
        self.group == Group::Search || self.selects_by_labels()
    }

    /// Returns whether a call with `argc` arguments has no subcommand, and this container command allows
    /// that, as COMMAND does.
    #[must_use]
    pub const fn runs_alone(&self, argc: usize) -> bool {
        argc == 1 && self.arity == -1
    }
}

/// The default handler, for containers. It never runs, because their arity requires a subcommand.
fn container_itself(_: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    Err(capstan_node_resp::Error::Syntax)
}

/// The group of a command in COMMAND DOCS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    Generic,
    String,
    List,
    Set,
    SortedSet,
    Hash,
    Pubsub,
    Transactions,
    Connection,
    Server,
    Scripting,
    Hyperloglog,
    Cluster,
    Geo,
    Stream,
    Bitmap,
    Search,
    /// The commands of a registered data type.
    Registered(&'static Descriptor),
}

impl Group {
    /// Returns the name used in COMMAND DOCS.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Generic => "generic",
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Hash => "hash",
            Self::Pubsub => "pubsub",
            Self::Transactions => "transactions",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Scripting => "scripting",
            Self::Hyperloglog => "hyperloglog",
            Self::Cluster => "cluster",
            Self::Geo => "geo",
            Self::Stream => "stream",
            Self::Registered(data_type) => data_type.group,
            Self::Bitmap => "bitmap",
            Self::Search => "search",
        }
    }
}
