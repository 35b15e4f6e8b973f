//! The lanes and slots of keys that a script has not declared.
//!
//! A lane is taken when a command first needs it, and is held until the script ends. Owner, role and lease are checked once
//! for each slot, under its lane's lock (►8). While a slot is paused or its keys are being moved, the script waits without
//! that lane.

use super::long;
use super::run::Run;
use crate::clients::scripts::GateGuard;
use crate::commands::invoke::locks::{self, Now, Refused, Stop};
use crate::commands::invoke::open;
use crate::commands::{Args, Ctx, Flags, Spec, pubsub};
use crate::config::Mode;
use crate::key::KeyAt;
use crate::resp::Error;
use crate::store::{Access, Held};
use capstan_proto::slot::Slot;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a worker waits for a lock before it hands its other connections over.
const BRIEF_WAIT: Duration = Duration::from_micros(500);
/// How often a script that waits looks whether it may go on, or was killed.
const POLL: Duration = Duration::from_millis(1);

/// The slots that a script may touch on a node of a cluster.
pub(super) struct Slots<'c> {
    /// That of the declared keys, else of the first key that it touched.
    first: Option<Slot>,
    /// Further ones, for a script with `allow-cross-slot-keys`.
    others: Option<BTreeSet<Slot>>,
    /// The gate, if the script itself took it.
    gate: Option<GateGuard<'c>>,
}

impl Slots<'_> {
    pub(super) fn new(args: Args<'_>, may_cross: bool) -> Self {
        Self {
            first: args.keys().next().map(|key| key.slot),
            others: may_cross.then(BTreeSet::new),
            gate: None,
        }
    }

    /// Whether the script holds a slot that this node serves as a primary.
    #[inline]
    pub(super) fn is_primary_for(&self, ctx: &Ctx<'_>) -> bool {
        self.first.and_then(|slot| access(ctx, slot)).is_some_and(Access::is_served)
    }
}

#[inline]
fn access(ctx: &Ctx<'_>, slot: Slot) -> Option<Access> {
    ctx.data.locked().lane(ctx.core.lanes.of(slot)).map(|lane| lane.slot(slot).access())
}

impl<'c> Run<'_, 'c> {
    /// Makes sure that a command's lanes are held, and that it may touch its keys.
    #[inline]
    pub(super) fn take_lanes(
        &mut self,
        spec: &'static Spec,
        args: Args<'_>,
        keys: &[KeyAt],
    ) -> Result<(), Error> {
        // INFO reads counters only.
        if spec.flags.has(Flags::WHOLE_NODE) && spec.name != "info" {
            self.take_all_lanes(spec)?;
        }
        let Some(first) = keys.first() else { return self.route_channel(spec, args) };
        if self.ctx.core.mode == Mode::Emulated {
            for key in keys {
                if !self.ctx.data.holds(key.slot) {
                    self.take_slot(spec, key)?;
                }
            }
            return Ok(());
        }
        if keys.iter().any(|key| key.slot != first.slot) {
            return Err(Error::err(format!(
                "Command '{}' in script attempted to access keys that don't hash to the same slot",
                spec.full_name()
            )));
        }
        if self.slots.first != Some(first.slot) {
            self.add_slot(spec, first)?;
        }
        match access(self.ctx, first.slot) {
            Some(Access::Mine) => Ok(()),
            Some(access) if access.is_open() => self.may_touch_open(spec, args),
            _ if spec.flags.has(Flags::WRITE) => Err(Error::ReadOnly),
            _ => Ok(()),
        }
    }

    /// SPUBLISH has a slot, but no key.
    fn route_channel(&self, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
        let routed =
            (spec.name == "spublish").then(|| pubsub::admit(self.ctx.core, self.ctx.session, spec, args));
        if matches!(routed, Some(Err(Error::Moved { .. } | Error::Ask { .. }))) {
            Err(not_local())
        } else {
            Ok(())
        }
    }

    fn add_slot(&mut self, spec: &'static Spec, key: &KeyAt) -> Result<(), Error> {
        match (self.slots.first, &self.slots.others) {
            (Some(_), None) => {
                let is_local = self.ctx.core.view.load().access(key.slot).is_served();
                let text = "Script attempted to access keys that do not hash to the same slot";
                return Err(if is_local { Error::err(text) } else { not_local() });
            }
            (_, Some(others)) if others.contains(&key.slot) => return Ok(()),
            _ => self.take_slot(spec, key)?,
        }
        match (self.slots.first, &mut self.slots.others) {
            (Some(_), Some(others)) => _ = others.insert(key.slot),
            _ => self.slots.first = Some(key.slot),
        }
        self.ctx.session.scripts.under_lease |= access(self.ctx, key.slot).is_some_and(Access::is_served);
        Ok(())
    }

    /// In a slot that moves key by key, a key that is missing may be on the other node. Declared keys were here at the start.
    #[cold]
    fn may_touch_open(&self, spec: &Spec, args: Args<'_>) -> Result<(), Error> {
        let ctx = &*self.ctx;
        let undeclared =
            args.keys().filter(|key| !self.args.keys().any(|declared| declared.bytes == key.bytes));
        let now = Now { wall: ctx.now, boot: ctx.core.env.clock.boot() };
        open::may_run(ctx.core, ctx.session, Some(spec), ctx.data.locked(), undeclared, now)
            .map_err(in_script)
    }

    /// Checks a key's slot under its lane, and holds the lane from now on.
    fn take_slot(&mut self, spec: &'static Spec, key: &KeyAt) -> Result<(), Error> {
        let core = self.ctx.core;
        let number = core.lanes.of(key.slot);
        let check = |ctx: &Ctx<'_>, lane: &Held<'_>| {
            if core.mode == Mode::Emulated && lane.moving.is_empty() {
                return Ok(());
            }
            let now = Now::read(core);
            locks::may_touch(core, ctx.session, spec, lane, key, now)?;
            locks::has_no_moving_keys(lane, now)
        };
        if let Some(lane) = self.ctx.data.locked().lane(number) {
            return check(self.ctx, lane).map_err(in_script);
        }
        loop {
            let lane = self.lock(number)?;
            let stop = match check(self.ctx, &lane) {
                Ok(()) => {
                    self.add_lane(lane);
                    return Ok(());
                }
                Err(Refused::Stop(stop)) => stop,
                Err(refused) => return Err(in_script(refused)),
            };
            drop(lane);
            // Each of these waits has its own deadline, after which the check passes or gives an error.
            self.wait()?;
            let has_waited = match &stop {
                Stop::Held => long::block_on(core.hold.passed(&*core.env.clock)),
                Stop::Moving(way) => long::block_on(way.passed(&*core.env.clock)),
                // The lane was stale: it is up to date when it is taken again.
                Stop::Busy(_) | Stop::Long => true,
            };
            if !has_waited {
                return Err(in_script(stop.into()));
            }
        }
    }

    #[cold]
    fn take_all_lanes(&mut self, spec: &Spec) -> Result<(), Error> {
        let core = self.ctx.core;
        self.take_gate()?;
        self.ctx.data.spread();
        for number in 0..core.lanes.count() {
            if self.ctx.data.locked().lane(number).is_none() {
                let lane = self.lock(number)?;
                self.add_lane(lane);
            }
        }
        if spec.flags.has(Flags::WRITE) {
            locks::may_write_whole(core, self.ctx.data.locked(), Now::read(core)).map_err(in_script)?;
        }
        self.ctx.session.scripts.under_lease |= core.serving.covers(core.env.clock.boot());
        Ok(())
    }

    fn add_lane(&mut self, lane: Held<'c>) {
        self.ctx.data.add_lane(lane);
        self.keep_new_locks();
    }

    /// Waits for a lane. The lanes that are held stay held: whoever has the wanted one and meets them gives way.
    fn lock(&mut self, number: usize) -> Result<Held<'c>, Error> {
        let core = self.ctx.core;
        let gate = &core.running_scripts.gate;
        if let Some(lane) = core.lanes.try_lock(number) {
            return Ok(lane);
        }
        if self.ctx.data.locked().all().next().is_some() {
            self.take_gate()?;
        }
        self.ctx.data.keep_lanes();
        if let Some(lane) = core.lanes.lock_within(number, BRIEF_WAIT) {
            return Ok(lane);
        }
        let announce = |lane| gate.is_mine().then(|| gate.set_awaited(lane));
        announce(Some(number));
        let lane = loop {
            match self.wait().map(|()| core.lanes.lock_within(number, POLL)) {
                Ok(None) => {}
                Ok(Some(lane)) => break Ok(lane),
                Err(killed) => break Err(killed),
            }
        };
        announce(None);
        lane
    }

    /// Takes the gate. On a standalone node `dispatch` has done so; in a cluster its holder may wait for a lane of this script.
    fn take_gate(&mut self) -> Result<(), Error> {
        let gate = &self.ctx.core.running_scripts.gate;
        let mut limit = BRIEF_WAIT;
        while !gate.is_mine() {
            self.ctx.data.keep_lanes();
            self.slots.gate = gate.lock_within(limit);
            if self.slots.gate.is_some() {
                self.keep_new_locks();
            } else if gate.awaited().is_some_and(|lane| self.ctx.data.locked().lane(lane).is_some()) {
                let text =
                    "Script attempted to access slots that another script holds, which waits for this one";
                return Err(Error::err(text));
            } else {
                self.wait()?;
                limit = POLL;
            }
        }
        Ok(())
    }
}

fn not_local() -> Error {
    Error::err("Script attempted to access a non local key in a cluster node")
}

/// A refusal as a script gets it. It must not be a redirection: the script may have written, and must not run again elsewhere.
#[cold]
fn in_script(refused: Refused) -> Error {
    match refused {
        Refused::Error(Error::Moved { .. } | Error::Ask { .. }) => not_local(),
        Refused::Error(Error::ClusterDown | Error::ClusterDownReadsOnly) => {
            Error::err("Script attempted to execute a command while the cluster is down")
        }
        Refused::Error(Error::SlotNotServed) => Error::err("Script attempted to access a slot not served"),
        Refused::Error(Error::TryAgain) | Refused::Stop(_) => {
            Error::err("Script attempted to access undeclared keys during rehashing of the slot")
        }
        Refused::Error(error) => error,
    }
}
