//! Compares random changes of a tree with a sorted vector, and checks its invariants and its memory.

use super::*;
use proptest::prelude::*;

/// Checks the invariants below `node`, and returns its depth.
fn check_node(node: &Node<u32>) -> usize {
    assert!(node.width() <= WIDTH_MAX);
    let Node::Inner(children) = node else { return 0 };
    let depths = children.iter().map(|child| {
        let expected = Child::of(child.node.clone()).expect("no node is empty");
        assert_eq!((child.first, child.count), (expected.first, expected.count));
        check_node(&child.node)
    });
    let depths: std::collections::BTreeSet<_> = depths.collect();
    assert_eq!(depths.len(), 1, "all leaves are equally deep");
    1 + depths.first().expect("one depth")
}

fn check(tree: &Ranked<u32>, model: &[u32]) {
    check_node(&tree.root);
    assert_eq!((tree.len, tree.memory()), (model.len(), tree.root.total_memory()));
    for rank in 0..=model.len() {
        assert_eq!(tree.leaf(rank).map(|(leaf, at)| &leaf[at]), model.get(rank));
    }
}

fn tree_of(values: impl Iterator<Item = u32>) -> Ranked<u32> {
    let mut tree = Ranked::default();
    values.for_each(|value| tree.insert(value, |there| there <= value));
    tree
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 48 }, ..Default::default() })]
    #[test]
    fn ranked_tree_behaves_like_a_sorted_vector(
        steps in proptest::collection::vec((0u8..8, 0u32..20_000), 0..9000), removals_in_eight in 0u8..6
    ) {
        let (mut tree, mut model) = (Ranked::default(), Vec::<u32>::new());
        for (step, (choice, value)) in steps.into_iter().enumerate() {
            let leading = model.partition_point(|there| *there <= value);
            prop_assert_eq!(tree.partition(|there| there <= value), leading);
            if choice < removals_in_eight {
                tree.remove(|there| there <= value);
                leading.checked_sub(1).map(|at| model.remove(at));
            } else if choice == 7 && leading > 0 {
                tree.replace(value, |there| there <= value);
                model[leading - 1] = value;
            } else {
                tree.insert(value, |there| there <= value);
                model.insert(leading, value);
            }
            if step % 3000 == 2999 {
                tree = tree.clone();
            }
        }
        check(&tree, &model);
    }
}

#[test]
fn leaves_are_full_after_rising_or_falling_values_and_half_full_after_any_run() {
    let bytes_per_value = |tree: Ranked<u32>| tree.memory() as f64 / tree.len as f64;
    assert!(bytes_per_value(tree_of(0..20_000)) < 6.0);
    assert!(bytes_per_value(tree_of((0..20_000).rev())) < 6.0);
    // Each value of the second run belongs at the end of a leaf that was full.
    assert!(bytes_per_value(tree_of((0..64).chain((64..20_000).rev()))) < 12.0);
}

#[test]
fn a_tree_that_is_emptied_gives_its_nodes_back() {
    let mut tree = tree_of(0..100_000);
    (5..99_995).for_each(|value| tree.remove(|there| there <= value));
    check(&tree, &[0, 1, 2, 3, 4, 99_995, 99_996, 99_997, 99_998, 99_999]);
    assert!(tree.memory() <= WIDTH_MAX * size_of::<u32>(), "{} bytes", tree.memory());
}
