//! One seed's cluster and model, and what all steps do with them.

use super::client::Client;
use super::cluster::{COMPRESSED_MAXMEMORY, Cluster, SMALL_MAXMEMORY, Setup, Shard};
use super::keys::Keys;
use super::steps::Step;
use super::{advice, checks, standby};
use crate::documents::Format;
use crate::model::{COMPRESSIBLE_BYTES, Entry};
use crate::searches;
use crate::site::send;
use crate::steps::StopOnDrop;
use capstan_tests::ports::local;
use capstan_tests::talk::{Talk, key_in};
use capstan_tests::wire::{info_field, tell};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The pause between two writes in the background, which leaves the cores to the servers.
const WRITER_PAUSE: Duration = Duration::from_millis(5);
/// The number of keys that [`Run::churn`] draws.
const CHURN_KEYS: usize = 120;
/// How much of its `maxmemory` a nearly full node uses.
const FILLED_PERCENT: usize = 88;

/// Returns the memory of the node at `port` that counts towards `maxmemory`.
fn used_bytes(port: u16) -> usize {
    let info = tell(local(port), "INFO memory").expect("the node answers");
    let bytes = |field| info_field(&info, field).and_then(|text| text.parse::<usize>().ok()).expect(field);
    bytes("used_memory") - bytes("mem_not_counted_for_evict")
}

pub(super) struct Run {
    /// The cluster that takes the writes.
    pub(super) cluster: Cluster,
    pub(super) standby: Option<Cluster>,
    pub(super) keys: Keys,
    /// The source of the operator's choices. The keys have their own, because timing decides how often they draw.
    pub(super) random: SmallRng,
}

impl Run {
    pub(super) fn start(seed: u64, setup: Setup) -> Self {
        let (cluster, mut random) = (Cluster::start(setup), SmallRng::seed_from_u64(seed));
        send(cluster.shards()[0].primary, 0, &Format::ALL.map(Format::create_index));
        let mut keys = Keys::filled(Client::new(&cluster), SmallRng::seed_from_u64(random.random()));
        for shard in cluster.shards().iter().filter(|_| setup.is_nearly_full) {
            let mut slots = shard.slots.iter().step_by(100).cycle();
            while used_bytes(shard.primary) < SMALL_MAXMEMORY / 100 * FILLED_PERCENT {
                keys.add_ballast(*slots.next().expect("the shard has slots"), Entry::large);
            }
        }
        for shard in cluster.shards().iter().filter(|_| setup.is_compressed) {
            for slot in shard.slots.iter().step_by(10).take(COMPRESSED_MAXMEMORY / COMPRESSIBLE_BYTES + 1) {
                keys.add_ballast(*slot, Entry::compressible);
            }
        }
        Self { cluster, standby: None, keys, random }
    }

    pub(super) fn start_with_standby(seed: u64, setup: Setup) -> Self {
        let (run, standby) = (Self::start(seed, setup), Cluster::start(setup));
        standby::follow(&standby, &run.cluster);
        Self { standby: Some(standby), ..run }
    }

    pub(super) fn standby(&self) -> &Cluster {
        self.standby.as_ref().expect("a pair")
    }

    /// Returns the source and the standby.
    pub(super) fn both_clusters(&mut self) -> (&mut Cluster, &mut Cluster) {
        (&mut self.cluster, self.standby.as_mut().expect("a pair"))
    }

    /// Sends the application to the standby, which has become the source.
    pub(super) fn exchange_clusters(&mut self) {
        let (source, standby) = self.both_clusters();
        std::mem::swap(source, standby);
        self.keys.client = Client::new(&self.cluster);
    }

    /// Waits until the standby, if there is one, is healthy, and all its nodes match the model.
    pub(super) fn await_standby(&self) {
        let Some(standby) = &self.standby else { return };
        advice::follow_until_healthy(standby, || standby::accept_any_loss(standby, &self.cluster));
        standby::assert_catches_up(standby, &self.cluster, &self.keys.model);
        checks::await_agreement(standby, &self.keys.model);
    }

    pub(super) fn take(&mut self, step: &Step) {
        self.churn();
        self.await_replicas();
        self.await_standby();
        (step.take)(self);
        self.settle();
        self.await_standby();
        for cluster in std::iter::once(&self.cluster).chain(&self.standby) {
            searches::assert_results(cluster.shards()[0].primary, &searches::of_model(&self.keys.model));
            cluster.insist("verify");
            super::steps::settings::assert_wanted_settings(cluster);
        }
    }

    /// Follows the advice of `capstan check` until it passes, and asserts that it was right to pass.
    pub(super) fn settle(&mut self) {
        advice::follow_until_healthy(&self.cluster, || {
            self.standby.iter().for_each(|standby| standby::accept_any_loss(standby, &self.cluster));
        });
        self.keys.assert_all_served("after `check` has passed");
        self.await_replicas();
    }

    /// Waits until every node has exactly the keys of its shard. A failover then loses nothing, in either mode.
    pub(super) fn await_replicas(&self) {
        checks::await_agreement(&self.cluster, &self.keys.model);
    }

    /// Waits until the replicas have all writes so far. Unlike [`Self::await_replicas`], it works while a slot is open.
    pub(super) fn confirm_writes(&self) {
        for shard in self.cluster.shards() {
            let mut primary = Talk::to(shard.primary);
            // WAIT covers the last write of its connection, and so all earlier writes of the shard.
            let key = key_in(*shard.slots.last().expect("the shard has slots")) + "barrier";
            assert_eq!(
                [format!("SET {key} 1"), format!("DEL {key}")].map(|it| primary.ask(&it)),
                ["+OK", ":1"]
            );
            let replicas = shard.replicas.len();
            assert_eq!(primary.ask(&format!("WAIT {replicas} 0")), format!(":{replicas}"));
        }
    }

    pub(super) fn churn(&mut self) {
        self.keys.churn(CHURN_KEYS);
    }

    pub(super) fn choose<T: Copy>(&mut self, options: &[T]) -> T {
        *options.choose(&mut self.random).expect("there are options")
    }

    /// Returns one of the shards.
    pub(super) fn draw_shard(&mut self) -> Shard {
        self.cluster.shards().choose(&mut self.random).expect("a shard").clone()
    }

    /// Returns the two shards in a random order.
    pub(super) fn draw_shards(&mut self) -> [Shard; 2] {
        let mut shards = self.cluster.shards();
        shards.shuffle(&mut self.random);
        shards.try_into().expect("two shards")
    }

    /// Runs `operation` while a client reads and changes keys. The operation must not lose any of these writes.
    pub(super) fn under_writes<T>(&mut self, operation: impl FnOnce(&mut Cluster) -> T) -> T {
        let (stop, keys) = (&AtomicBool::new(false), &mut self.keys);
        std::thread::scope(|scope| {
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    keys.churn(1);
                    std::thread::park_timeout(WRITER_PAUSE);
                }
            });
            let _stop = StopOnDrop(stop);
            operation(&mut self.cluster)
        })
    }
}
