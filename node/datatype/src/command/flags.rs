//! The flags of a command.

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
        /// May use the keys to which the values of its keys have links, so their lanes are locked too. Not reported to
        /// clients.
        const LINKED = 1 << 29;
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
