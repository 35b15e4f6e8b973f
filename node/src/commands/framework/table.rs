//! The command table: one static row per command, and the lookup by name.
//!
//! Arity checks, key extraction, COMMAND DOCS, ACL categories and metrics all derive from a command's row. A
//! family is a slice of rows, and `commands/families.rs` lists all families.

use super::work::Work;
use super::{Args, Ctx, DataCtx, Outcome};

pub(crate) use super::categories::Categories;
pub(crate) use super::key_specs::{Advertised, KeyPositions, KeySpec, KeyUse, Keys};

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
    /// A handler that can use the keyspace and write the reply. The commands of the data types are of this
    /// kind.
    Data(fn(&mut DataCtx<'_, '_>, Args<'_>) -> Outcome),
    /// A handler that can use the whole node and the session.
    Node(fn(&mut Ctx<'_>, Args<'_>) -> Outcome),
}

impl Handler {
    /// Calls the function with the context that it takes.
    #[inline(always)]
    pub(crate) fn call(self, ctx: &mut Ctx<'_>, args: Args<'_>) -> Outcome {
        match self {
            Self::Data(run) => run(&mut ctx.narrow(), args),
            Self::Node(run) => run(ctx, args),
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
    /// Returns whether a call with `argc` arguments has no subcommand, and this container command allows
    /// that, as COMMAND does.
    #[must_use]
    pub const fn runs_alone(&self, argc: usize) -> bool {
        argc == 1 && self.arity == -1
    }
}

/// The default handler, for containers. It never runs, because their arity requires a subcommand.
fn container_itself(_: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    Err(crate::resp::Error::Syntax)
}

bitflags::bitflags! {
    /// A set of command flags.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Flags: u32 {
        /// Changes data.
        const WRITE = 1;
        /// Only reads data.
        const READONLY = 1 << 1;
        /// Rejected when memory use is above `maxmemory`.
        const DENYOOM = 1 << 2;
        /// An administrative command.
        const ADMIN = 1 << 3;
        /// A pub/sub command.
        const PUBSUB = 1 << 4;
        /// Not allowed in scripts.
        const NOSCRIPT = 1 << 5;
        /// May block the client.
        const BLOCKING = 1 << 6;
        /// Allowed while data is loading.
        const LOADING = 1 << 7;
        /// Allowed on a replica that is disconnected from its primary.
        const STALE = 1 << 8;
        /// Not shown to MONITOR.
        const SKIP_MONITOR = 1 << 9;
        /// Not recorded in the slow log.
        const SKIP_SLOWLOG = 1 << 10;
        /// Serves an importing slot without ASKING.
        const ASKING = 1 << 11;
        /// Runs in constant or logarithmic time.
        const FAST = 1 << 12;
        /// Allowed before authentication.
        const NO_AUTH = 1 << 13;
        /// Rejected inside MULTI.
        const NO_MULTI = 1 << 14;
        /// The legacy first, last and step values cannot locate all keys. Derived from the key specs, so no
        /// row sets it.
        const MOVABLEKEYS = 1 << 15;
        /// Allowed while a script is busy.
        const ALLOW_BUSY = 1 << 16;
        /// Runs immediately inside MULTI instead of being queued (EXEC, DISCARD, MULTI, WATCH, QUIT, RESET).
        /// Not reported to clients.
        const UNQUEUED = 1 << 24;
        /// May take more than a millisecond, so it runs outside the worker threads. Not reported to clients.
        const LONG = 1 << 25;
        /// Accesses the whole node, so EXEC locks every lane for it. Not reported to clients.
        const WHOLE_NODE = 1 << 26;
        /// Marks EXEC itself, which locks the lanes of all queued commands. Not reported to clients.
        const EXEC = 1 << 27;
        /// Runs a script, which may touch keys that it does not declare, and may write unless it is
        /// `READONLY`.
        const SCRIPT = 1 << 31;
        /// Sent by servers rather than clients. COMMAND DOCS reports this flag, but COMMAND INFO does not.
        const SYSTEM = 1 << 28;
    }
}

impl Flags {
    /// The flags that COMMAND INFO reports, with their names.
    pub const SHOWN: [(Self, &'static str); 18] = [
        (Self::WRITE, "write"),
        (Self::READONLY, "readonly"),
        (Self::DENYOOM, "denyoom"),
        (Self::ADMIN, "admin"),
        (Self::PUBSUB, "pubsub"),
        (Self::NOSCRIPT, "noscript"),
        (Self::BLOCKING, "blocking"),
        (Self::LOADING, "loading"),
        (Self::STALE, "stale"),
        (Self::SKIP_MONITOR, "skip_monitor"),
        (Self::SKIP_SLOWLOG, "skip_slowlog"),
        (Self::ASKING, "asking"),
        (Self::FAST, "fast"),
        (Self::NO_AUTH, "no_auth"),
        (Self::SCRIPT, "no_mandatory_keys"),
        (Self::NO_MULTI, "no_multi"),
        (Self::MOVABLEKEYS, "movablekeys"),
        (Self::ALLOW_BUSY, "allow_busy"),
    ];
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
    Array,
    Bitmap,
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
            Self::Array => "array",
            Self::Bitmap => "bitmap",
        }
    }
}

/// The type of an argument in COMMAND DOCS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArgKind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

impl ArgKind {
    /// Returns the name used in COMMAND DOCS.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Double => "double",
            Self::Key => "key",
            Self::Pattern => "pattern",
            Self::UnixTime => "unix-time",
            Self::PureToken => "pure-token",
            Self::OneOf => "oneof",
            Self::Block => "block",
        }
    }
}

/// The description of an argument, for COMMAND DOCS.
#[derive(Debug, Clone, Copy)]
pub struct Arg {
    pub name: &'static str,
    pub kind: ArgKind,
    /// The keyword that precedes the argument or, for a pure token, the argument itself. Empty if there is
    /// none.
    pub token: &'static str,
    /// The Redis version that introduced the argument, if later than the command.
    pub since: &'static str,
    pub optional: bool,
    /// Whether the argument can be repeated.
    pub multiple: bool,
    /// Whether the token is repeated with each repetition.
    pub multiple_token: bool,
    /// The parts of a `OneOf` or a `Block`.
    pub args: &'static [Arg],
}

impl Arg {
    #[must_use]
    pub const fn new(name: &'static str, kind: ArgKind) -> Self {
        Self {
            name,
            kind,
            token: "",
            since: "",
            optional: false,
            multiple: false,
            multiple_token: false,
            args: &[],
        }
    }

    #[must_use]
    pub const fn key(name: &'static str) -> Self {
        Self::new(name, ArgKind::Key)
    }

    #[must_use]
    pub const fn string(name: &'static str) -> Self {
        Self::new(name, ArgKind::String)
    }

    #[must_use]
    pub const fn integer(name: &'static str) -> Self {
        Self::new(name, ArgKind::Integer)
    }

    /// Creates a keyword without a value, such as `NX`.
    #[must_use]
    pub const fn word(name: &'static str, token: &'static str) -> Self {
        Self::new(name, ArgKind::PureToken).with_token(token)
    }

    /// Creates a choice of exactly one of `args`.
    #[must_use]
    pub const fn one_of(name: &'static str, args: &'static [Self]) -> Self {
        Self { args, ..Self::new(name, ArgKind::OneOf) }
    }

    /// Creates a sequence of `args` that belong together.
    #[must_use]
    pub const fn block(name: &'static str, args: &'static [Self]) -> Self {
        Self { args, ..Self::new(name, ArgKind::Block) }
    }

    /// Sets the keyword that precedes the argument.
    #[must_use]
    pub const fn with_token(self, token: &'static str) -> Self {
        Self { token, ..self }
    }

    /// Sets the Redis version that introduced the argument.
    #[must_use]
    pub const fn since(self, since: &'static str) -> Self {
        Self { since, ..self }
    }

    #[must_use]
    pub const fn optional(self) -> Self {
        Self { optional: true, ..self }
    }

    /// Marks the argument as repeatable.
    #[must_use]
    pub const fn multiple(self) -> Self {
        Self { multiple: true, ..self }
    }

    /// Marks the argument as repeatable, with its token before each repetition.
    #[must_use]
    pub const fn multiple_with_token(self) -> Self {
        Self { multiple: true, multiple_token: true, ..self }
    }
}
