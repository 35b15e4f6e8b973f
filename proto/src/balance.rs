//! The balance: how an operator has divided the slots among the shards. Autopilot keeps it.

use crate::ids::ShardId;
use crate::rpc::convert::BadMessage;
use crate::rpc::v1;
use crate::topology::Topology;
use std::collections::BTreeMap;

/// The stored value of weight 1. Weights are stored in thousandths.
pub const WEIGHT_ONE: u32 = 1000;

/// What is divided in proportion to the weights. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Quantity {
    #[default]
    Slots = 0,
    Keys = 1,
    Bytes = 2,
    Load = 3,
}

impl Quantity {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Slots => "slots",
            Self::Keys => "keys",
            Self::Bytes => "bytes",
            Self::Load => "load",
        }
    }
}

/// A division of the slots. The default gives all shards the same number of slots.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Balance {
    pub by: Quantity,
    /// The weights other than [`WEIGHT_ONE`]. Some of their shards may have been removed since.
    pub weights: BTreeMap<ShardId, u32>,
}

impl Balance {
    #[must_use]
    pub fn new(by: Quantity, weights: impl IntoIterator<Item = (ShardId, u32)>) -> Self {
        Self { by, weights: weights.into_iter().filter(|(_, weight)| *weight != WEIGHT_ONE).collect() }
    }

    /// Returns whether this is anything other than equal numbers of slots.
    #[must_use]
    pub fn is_chosen(&self) -> bool {
        *self != Self::default()
    }

    #[must_use]
    pub fn weight(&self, shard: ShardId) -> u32 {
        self.weights.get(&shard).copied().unwrap_or(WEIGHT_ONE)
    }

    /// Returns the weights other than 1 of the shards in `topology`, by shard number.
    #[must_use]
    pub fn numbered_weights(&self, topology: &Topology) -> BTreeMap<u32, f64> {
        let numbered = |(shard, weight): (&ShardId, &u32)| {
            Some((topology.shards.get(shard)?.number, f64::from(*weight) / f64::from(WEIGHT_ONE)))
        };
        self.weights.iter().filter_map(numbered).collect()
    }

    /// Describes the balance, for example as "a balance by load, with the weights 2=0,3=1.5".
    #[must_use]
    pub fn describe(&self, topology: &Topology) -> String {
        let weights = self.numbered_weights(topology);
        let list =
            Vec::from_iter(weights.iter().map(|(number, weight)| format!("{number}={weight}"))).join(",");
        let by = self.by.name();
        match weights.len() {
            _ if !self.is_chosen() => "equal numbers of slots".to_owned(),
            0 => format!("a balance by {by}"),
            1 => format!("a balance by {by}, with the weight {list}"),
            _ => format!("a balance by {by}, with the weights {list}"),
        }
    }
}

pub(crate) fn write_amounts(amounts: &BTreeMap<ShardId, u32>) -> Vec<v1::ShardAmount> {
    amounts
        .iter()
        .map(|(shard, amount)| v1::ShardAmount { shard: shard.0.to_vec().into(), amount: *amount })
        .collect()
}

pub(crate) fn read_amounts(amounts: &[v1::ShardAmount]) -> Result<BTreeMap<ShardId, u32>, BadMessage> {
    let mut read = BTreeMap::new();
    for entry in amounts {
        read.insert(ShardId::from_slice(&entry.shard)?, entry.amount);
    }
    Ok(read)
}

impl From<&Balance> for v1::Balance {
    fn from(balance: &Balance) -> Self {
        Self { by: balance.by as u32, weights: write_amounts(&balance.weights) }
    }
}

impl TryFrom<v1::Balance> for Balance {
    type Error = BadMessage;

    fn try_from(wire: v1::Balance) -> Result<Self, BadMessage> {
        let by = match wire.by {
            0 => Quantity::Slots,
            1 => Quantity::Keys,
            2 => Quantity::Bytes,
            // 3, or a quantity of a later version, which autopilot keeps in the same way.
            _ => Quantity::Load,
        };
        Ok(Self::new(by, read_amounts(&wire.weights)?))
    }
}
