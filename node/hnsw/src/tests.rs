//! Compares searches with a scan of every vector, while vectors come and go.

use crate::vertices::State;
use crate::{Graph, Neighbour, Parameters, Query, Stopped, VertexId};
use capstan_distance::{ElementType, Metric, Space};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const SPACE: Space = Space { element_type: ElementType::Float32, dimensions: 8, metric: Metric::L2 };

struct Fixture {
    graph: Graph,
    live: Vec<VertexId>,
    rng: SmallRng,
}

fn random_vector(rng: &mut SmallRng) -> Vec<u8> {
    (0..SPACE.dimensions).flat_map(|_| rng.random::<f32>().to_le_bytes()).collect()
}

impl Fixture {
    fn new(seed: u64, pending: usize) -> Self {
        println!("seed {seed}");
        let graph = Graph::new(SPACE, Some(Parameters { m: 6, ef_construction: 24 }));
        let mut fixture = Self { graph, live: Vec::new(), rng: SmallRng::seed_from_u64(seed) };
        (0..pending).for_each(|_| fixture.insert());
        fixture
    }

    fn insert(&mut self) {
        self.live.push(self.graph.insert(&random_vector(&mut self.rng)));
    }

    fn settle(&mut self) {
        while self.graph.has_work() {
            self.graph.build_step(&mut |_| Ok(())).unwrap();
            self.graph.reclaim();
        }
    }

    /// Returns the fraction of the ten nearest vectors that fixed queries find.
    fn recall(&self, ef: usize, queries: usize) -> f64 {
        let (rng, mut hits) = (&mut SmallRng::seed_from_u64(u64::MAX), 0);
        for _ in 0..queries {
            let vector = &random_vector(rng);
            let found = self
                .graph
                .search(&Query { vector, ef, radius: None, filter: &|_| true }, &mut |_| Ok(()))
                .unwrap();
            assert!(
                found.is_sorted_by(Neighbour::lt)
                    && found.iter().all(|vertex| self.live.contains(&vertex.id()))
            );
            let mut all = Vec::from_iter(
                self.live.iter().map(|id| Neighbour::new(*id, self.graph.distance(vector, *id))),
            );
            all.sort_unstable();
            hits += all.iter().take(10).filter(|vertex| found.contains(vertex)).count();
        }
        hits as f64 / (queries * self.live.len().min(10)) as f64
    }

    fn allocated_vertices(&self) -> usize {
        (0..self.graph.vertices.end()).filter(|id| self.graph.vertices[*id].state != State::Free).count()
    }

    /// Checks that a walk can reach only linked vertices, and only in their own layers.
    fn check_links(&self) {
        let (graph, mut reached) = (&self.graph, vec![false; self.graph.vertices.end() as usize]);
        let mut stack = Vec::from_iter(graph.entry().map(|entry| (entry, 0)));
        while let Some((id, layer)) = stack.pop() {
            assert!(
                graph.vertices[id].state != State::Free
                    && !graph.is_pending(id)
                    && graph.top_layer(id) >= layer
            );
            if !std::mem::replace(&mut reached[id as usize], true) {
                stack.extend(
                    (0..=graph.top_layer(id))
                        .flat_map(|layer| graph.links(id, layer).map(move |other| (other, layer))),
                );
            }
        }
    }
}

#[test]
fn vectors_are_found_before_and_while_another_thread_links_them() {
    let fixture = Fixture::new(1, 1000);
    assert_eq!(fixture.recall(10, 10), 1.0);
    std::thread::scope(|scope| {
        let linker = scope.spawn(|| while fixture.graph.build_step(&mut |_| Ok(())).unwrap() {});
        while !linker.is_finished() {
            assert!(fixture.recall(60, 5) > 0.9);
        }
    });
    assert!(fixture.graph.queue_len() == 0 && fixture.recall(30, 50) > 0.97);
}

#[test]
fn recall_and_memory_stay_level_while_every_vector_is_replaced_five_times() {
    const VECTORS: usize = 1000;
    let mut fixture = Fixture::new(2, VECTORS);
    fixture.settle();
    let fresh = fixture.recall(12, 200);
    for _ in 0..5 * VECTORS {
        fixture.graph.remove(fixture.live.remove(0));
        fixture.insert();
        fixture.graph.build_step(&mut |_| Ok(())).unwrap();
        assert!(fixture.graph.vertices.end() as usize <= VECTORS * 6 / 5);
    }
    let replaced = fixture.recall(12, 200);
    assert!(fresh > 0.85 && replaced > fresh - 0.02, "{fresh} before, {replaced} after");
}

#[test]
fn mass_removal_frees_the_vertices_and_keeps_the_recall() {
    for kept in [500, 200, 50, 1] {
        let mut fixture = Fixture::new(3, 1000);
        fixture.settle();
        fixture.live.drain(kept..).for_each(|id| fixture.graph.remove(id));
        assert!(fixture.recall(30, 20) > 0.97, "{kept} kept");
        fixture.settle();
        assert!(
            fixture.recall(30, 20) > 0.97 && fixture.allocated_vertices() <= kept * 11 / 10,
            "{kept} kept"
        );
    }
}

#[test]
fn restored_graph_links_only_the_vectors_that_are_new() {
    let (mut original, mut saved) = (Fixture::new(4, 1000), Vec::new());
    original.settle();
    assert_eq!(original.graph.save(0, usize::MAX, &mut saved), None);
    for (gone, expected_pending) in [(0, 100), (200, 100), (500, 600)] {
        let mut restored = Fixture::new(4, 1100);
        restored.live.drain(..gone).for_each(|id| restored.graph.remove(id));
        assert!(restored.graph.restore(&saved).is_some() && !restored.graph.is_walkable());
        restored.graph.remove(restored.live.remove(0));
        restored.graph.finish_restoring();
        assert!(restored.graph.queue_len().abs_diff(expected_pending) <= 1, "{gone} gone");
        assert!(restored.recall(30, 30) > 0.9, "{gone} gone");
        restored.settle();
        restored.check_links();
        assert!(
            restored.recall(30, 30) > 0.97 && restored.allocated_vertices() == restored.live.len(),
            "{gone} gone"
        );
    }
}

#[test]
fn estimates_from_split_vectors_change_no_link() {
    for (metric, offset) in
        [(Metric::L2, 0.0), (Metric::L2, 1000.0), (Metric::InnerProduct, 5.0), (Metric::Cosine, 0.0)]
    {
        let space = Space { dimensions: 128, metric, ..SPACE };
        let [split, whole] = [true, false].map(|is_split| {
            let (mut graph, mut rng) = (
                Graph::new(space, Some(Parameters { m: 4, ef_construction: 8 })),
                SmallRng::seed_from_u64(5),
            );
            graph.split = is_split.then_some(graph.split.unwrap());
            for _ in 0..200 {
                graph.insert(
                    &space
                        .prepare_components(&[(); 128].map(|()| offset + rng.random_range(-1.0..1.0)))
                        .unwrap(),
                );
                graph.build_step(&mut |_| Ok(())).unwrap();
            }
            Vec::from_iter((0..200).flat_map(|id| graph.links(id, 0)))
        });
        assert_eq!(split, whole, "{metric:?} around {offset}");
    }
}

#[test]
fn graph_stays_valid_under_random_writes_and_stopped_steps() {
    for seed in 0..20 {
        let mut fixture = Fixture::new(seed, 0);
        for step in 0..1000 {
            let Fixture { graph, live, rng } = &mut fixture;
            // The graph fills and drains in turn.
            let removals = if step / 250 % 2 == 1 { 5 } else { 1 };
            match rng.random_range(0..10) {
                choice if choice < removals && !live.is_empty() => {
                    graph.remove(live.swap_remove(rng.random_range(0..live.len())))
                }
                0..6 => fixture.insert(),
                _ => {
                    _ = graph.build_step(&mut |_| if rng.random_bool(0.003) { Err(Stopped) } else { Ok(()) })
                }
            }
            fixture.check_links();
            assert!(step % 20 > 0 || fixture.live.is_empty() || fixture.recall(50, 2) >= 0.9, "step {step}");
        }
        fixture.live.drain(..).for_each(|id| fixture.graph.remove(id));
        fixture.settle();
        assert_eq!((fixture.allocated_vertices(), fixture.graph.memory_bytes()), (0, 0));
    }
}

#[test]
fn near_duplicates_hide_no_more_vectors_under_the_cosine_than_under_l2() {
    println!("seed 6");
    let (rng, unit) =
        (&mut SmallRng::seed_from_u64(6), Space { dimensions: 32, metric: Metric::Cosine, ..SPACE });
    let centres = [(); 3].map(|()| [(); 32].map(|()| rng.random_range(-1.0..1.0)));
    let vectors = Vec::from_iter((0..1200).map(|number| {
        let (centre, spread) = if number % 2 == 0 { ([0.0; 32], 1.0) } else { (centres[number % 3], 1e-5) };
        unit.prepare_components(&centre.map(|mean| mean + rng.random_range(-spread..spread))).unwrap()
    }));
    let [cosine, l2] = [Metric::Cosine, Metric::L2].map(|metric| {
        let mut graph = Graph::new(Space { metric, ..unit }, Some(Parameters { m: 8, ef_construction: 40 }));
        for vector in &vectors {
            graph.insert(vector);
            graph.build_step(&mut |_| Ok(())).unwrap();
        }
        let is_hidden = |vector: &&Vec<u8>| {
            let query = Query { vector, ef: 30, radius: None, filter: &|_| true };
            graph.search(&query, &mut |_| Ok(())).unwrap()[0].distance() > 1e-3
        };
        vectors.iter().step_by(2).filter(is_hidden).count()
    });
    assert!(cosine <= l2 + 10, "{cosine} hidden under the cosine, and {l2} under L2");
}
