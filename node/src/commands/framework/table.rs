//! The command table: one static row per command, and the lookup by name.
//!
//! Everything that is said about a command in more than one place (arity checks, key extraction, COMMAND DOCS, ACL
//! categories, metrics) derives from its row. Families are slices of rows, listed once in `commands/families.rs`.

use super::work::Work;
use super::{Args, Ctx, DataCtx, Outcome};

pub(crate) use super::categories::Categories;
pub(crate) use super::key_specs::{KeySpec, KeyUse, Keys, Place, Shown};

/// Returns the positions of the arguments that logs must hide, in ascending order.
pub(crate) type FindSecrets = fn(Args<'_>) -> Vec<usize>;

/// One command, or one subcommand of a container.
#[derive(Debug)]
pub struct Spec {
    /// Lower case; a subcommand's own name without its container.
    pub name: &'static str,
    /// The container of a subcommand, else empty.
    pub container: &'static str,
    /// The number of arguments with the name (and the container); negative: at least that many.
    pub arity: i32,
    /// What kind of command it is.
    pub flags: Flags,
    /// Where its keys are, and what it does to each.
    pub keys: Keys,
    /// The family as COMMAND DOCS names it.
    pub group: Group,
    /// Its ACL categories, where they are not those of the group. What the flags say comes on top.
    pub categories: Option<Categories>,
    /// The Redis version that introduced it.
    pub since: &'static str,
    /// What it costs.
    pub complexity: &'static str,
    /// One line on what it does.
    pub summary: &'static str,
    /// Its arguments, for COMMAND DOCS.
    pub args: &'static [Arg],
    /// Command tips as Redis lists them (`request_policy:all_shards` …).
    pub tips: &'static [&'static str],
    /// What changed since, as (version, change).
    pub history: &'static [(&'static str, &'static str)],
    /// The version since which something else should be used, and what.
    pub instead: Option<(&'static str, &'static str)>,
    /// The rows of a container's subcommands.
    pub subcommands: &'static [Spec],
    /// How much it does with what a key holds, if that can be much: then it runs as one that is [`Flags::LONG`].
    pub work: Option<Work>,
    /// Finds its passwords, if that takes the command's own parser. `secrets.rs` knows the other cases.
    pub secrets: Option<FindSecrets>,
    /// What it does.
    pub run: Handler,
}

/// The function of a command. The variant decides how much of the node the function can reach.
#[derive(Debug, Clone, Copy)]
pub enum Handler {
    /// Gets the keyspace and the reply. Every data-type command is of this kind.
    Data(fn(&mut DataCtx<'_, '_>, Args<'_>) -> Outcome),
    /// Gets the whole node and the session.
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
    /// For `..Spec::DEFAULT` in rows.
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
        instead: None,
        subcommands: &[],
        work: None,
        secrets: None,
        run: Handler::Node(container_itself),
    };

    /// `get`, or `client|kill`.
    #[must_use]
    pub fn full_name(&self) -> String {
        if self.container.is_empty() { self.name.into() } else { format!("{}|{}", self.container, self.name) }
    }

    /// Whether so many arguments (with the name) are right.
    #[inline]
    #[must_use]
    pub const fn fits(&self, argc: usize) -> bool {
        if self.arity >= 0 { argc == self.arity as usize } else { argc >= self.arity.unsigned_abs() as usize }
    }
}

impl Spec {
    /// Whether a container is a command of its own when it stands alone (COMMAND).
    #[must_use]
    pub const fn runs_alone(&self, argc: usize) -> bool {
        argc == 1 && self.arity == -1
    }
}

/// A container without a subcommand never runs: its arity asks for one.
fn container_itself(_: &mut Ctx<'_>, _: Args<'_>) -> Outcome {
    Err(crate::resp::Error::Syntax)
}

bitflags::bitflags! {
    /// A set of command flags.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub struct Flags: u32 {
        /// Changes data.
        const WRITE = 1;
        /// Reads data only.
        const READONLY = 1 << 1;
        /// Refused above `maxmemory`.
        const DENYOOM = 1 << 2;
        /// For operators.
        const ADMIN = 1 << 3;
        /// About channels.
        const PUBSUB = 1 << 4;
        /// Not from scripts.
        const NOSCRIPT = 1 << 5;
        /// May wait.
        const BLOCKING = 1 << 6;
        /// Also while data is loaded.
        const LOADING = 1 << 7;
        /// Also on a replica without its primary.
        const STALE = 1 << 8;
        /// Not shown to MONITOR.
        const SKIP_MONITOR = 1 << 9;
        /// Not in the slow log.
        const SKIP_SLOWLOG = 1 << 10;
        /// Serves an importing slot without ASKING.
        const ASKING = 1 << 11;
        /// Constant or logarithmic time.
        const FAST = 1 << 12;
        /// Before authentication.
        const NO_AUTH = 1 << 13;
        /// Refused inside MULTI.
        const NO_MULTI = 1 << 14;
        /// Old clients cannot find all its keys. Derives from the keys: no row gives it.
        const MOVABLEKEYS = 1 << 15;
        /// Also while a script is busy.
        const ALLOW_BUSY = 1 << 16;
        /// Runs at once inside MULTI instead of being queued (EXEC, DISCARD, MULTI, WATCH, QUIT, RESET). Not shown.
        const UNQUEUED = 1 << 24;
        /// May need more than a millisecond: runs off the I/O workers. Not shown.
        const LONG = 1 << 25;
        /// Looks at the whole node: inside EXEC every lane is locked for it. Not shown.
        const WHOLE_NODE = 1 << 26;
        /// EXEC itself: the lanes of everything that is queued are locked for it. Not shown.
        const EXEC = 1 << 27;
        /// Runs a script, which may touch keys that it does not declare, and may write unless it is `READONLY`.
        const SCRIPT = 1 << 31;
        /// Servers send it, not clients. COMMAND DOCS tells that, COMMAND INFO does not.
        const SYSTEM = 1 << 28;
    }
}

impl Flags {
    /// Flags as COMMAND INFO spells them.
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

/// The family of a command, as COMMAND DOCS names it.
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
    /// As COMMAND DOCS spells it.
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

/// What an argument is, as COMMAND DOCS names it.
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
    /// As COMMAND DOCS spells it.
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

/// An argument, for COMMAND DOCS.
#[derive(Debug, Clone, Copy)]
pub struct Arg {
    /// Its name.
    pub name: &'static str,
    /// What it is.
    pub kind: ArgKind,
    /// The word that stands before it, or that it is.
    pub token: &'static str,
    /// The version that introduced it, if later than the command.
    pub since: &'static str,
    /// It can be left out.
    pub optional: bool,
    /// It can be repeated.
    pub multiple: bool,
    /// Its token is repeated with it.
    pub multiple_token: bool,
    /// The parts of a `OneOf` or a `Block`.
    pub args: &'static [Arg],
}

impl Arg {
    /// An argument of some kind.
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

    /// A key.
    #[must_use]
    pub const fn key(name: &'static str) -> Self {
        Self::new(name, ArgKind::Key)
    }

    /// A string.
    #[must_use]
    pub const fn string(name: &'static str) -> Self {
        Self::new(name, ArgKind::String)
    }

    /// An integer.
    #[must_use]
    pub const fn integer(name: &'static str) -> Self {
        Self::new(name, ArgKind::Integer)
    }

    /// A word that stands for itself.
    #[must_use]
    pub const fn word(name: &'static str, token: &'static str) -> Self {
        Self::new(name, ArgKind::PureToken).with_token(token)
    }

    /// One of several.
    #[must_use]
    pub const fn one_of(name: &'static str, args: &'static [Self]) -> Self {
        Self { args, ..Self::new(name, ArgKind::OneOf) }
    }

    /// Several that belong together.
    #[must_use]
    pub const fn block(name: &'static str, args: &'static [Self]) -> Self {
        Self { args, ..Self::new(name, ArgKind::Block) }
    }

    /// Stands after this word.
    #[must_use]
    pub const fn with_token(self, token: &'static str) -> Self {
        Self { token, ..self }
    }

    /// Introduced later than the command.
    #[must_use]
    pub const fn since(self, since: &'static str) -> Self {
        Self { since, ..self }
    }

    /// Can be left out.
    #[must_use]
    pub const fn optional(self) -> Self {
        Self { optional: true, ..self }
    }

    /// Can be repeated.
    #[must_use]
    pub const fn multiple(self) -> Self {
        Self { multiple: true, ..self }
    }

    /// Can be repeated, each time behind its token.
    #[must_use]
    pub const fn multiple_with_token(self) -> Self {
        Self { multiple: true, multiple_token: true, ..self }
    }
}
