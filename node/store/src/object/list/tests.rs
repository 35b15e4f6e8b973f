//! Compares random changes of a list with a plain deque, and tests very long lists.

use super::*;
use proptest::prelude::*;
use std::collections::VecDeque;

#[derive(Debug, Clone)]
enum Step {
    Push(bool, usize),
    Pop(bool, usize),
    Set(usize, usize),
    Insert(usize, usize),
    Remove(Vec<usize>),
}

fn step() -> impl Strategy<Value = Step> {
    let len = || prop_oneof![5 => Just(0), 9 => 0usize..40, 6 => 0usize..900, 1 => 3_000usize..20_000];
    prop_oneof![
        8 => (any::<bool>(), len()).prop_map(|(left, len)| Step::Push(left, len)),
        3 => Just(Step::Pop(true, 1)),
        2 => (any::<bool>(), 0usize..30).prop_map(|(left, count)| Step::Pop(left, count)),
        2 => (any::<usize>(), len()).prop_map(|(at, len)| Step::Set(at, len)),
        4 => (any::<usize>(), len()).prop_map(|(at, len)| Step::Insert(at, len)),
        1 => proptest::collection::vec(any::<usize>(), 0..20).prop_map(Step::Remove),
    ]
}

fn text(number: usize, len: usize) -> Vec<u8> {
    let mut text = number.pow(3).to_string().into_bytes();
    text.resize(text.len() + len, b'x');
    text
}

fn end(left: bool) -> End {
    if left { End::Left } else { End::Right }
}

fn empty() -> Entry {
    Entry::packed(0, b"key", Kind::List, b"", None)
}

fn view(entry: &Entry) -> View<'_> {
    List::of(Value::of(entry)).expect("a list")
}

fn change(list: &mut Entry, change: Change<'_>) {
    List::change(list, &Hasher::clone(HASHER.get_or_init(|| Hasher::seeded(7))), change);
}

static HASHER: std::sync::OnceLock<Hasher> = std::sync::OnceLock::new();

fn remove(list: &mut Entry, indices: impl Iterator<Item = usize>) {
    let bytes: Vec<u8> = indices.flat_map(|at| (at as u32).to_le_bytes()).collect();
    change(list, Change::Remove { indices: Indices::new(&bytes).expect("whole") });
}

fn apply(list: &mut Entry, model: &mut VecDeque<Vec<u8>>, number: usize, step: Step) {
    match step {
        Step::Push(left, len) => {
            let text = text(number, len);
            change(list, Change::Push { end: end(left), value: &text });
            if left { model.push_front(text) } else { model.push_back(text) }
        }
        Step::Pop(left, count) => {
            change(list, Change::Pop { end: end(left), count: count as u32 });
            let count = count.min(model.len());
            drop(if left { model.drain(..count) } else { model.drain(model.len() - count..) });
        }
        Step::Set(at, len) => {
            let at = at % (model.len() + 1);
            change(list, Change::Set { index: at as u32, value: &text(number, len) });
            if let Some(there) = model.get_mut(at) {
                *there = text(number, len);
            }
        }
        Step::Insert(at, len) => {
            let at = at % (model.len() + 1);
            change(list, Change::Insert { index: at as u32, value: &text(number, len) });
            model.insert(at, text(number, len));
        }
        Step::Remove(indices) => {
            let mut gone: Vec<_> = indices.into_iter().map(|at| at % (model.len() + 1)).collect();
            gone.sort_unstable();
            gone.dedup();
            remove(list, gone.iter().copied());
            let mut at = 0;
            model.retain(|_| {
                at += 1;
                gone.binary_search(&(at - 1)).is_err()
            });
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 64 }, ..Default::default() })]
    #[test]
    fn list_behaves_like_a_deque(steps in proptest::collection::vec(step(), 0..160)) {
        let (mut list, mut model) = (empty(), VecDeque::new());
        for (number, step) in steps.into_iter().enumerate() {
            apply(&mut list, &mut model, number, step);
            prop_assert_eq!((view(&list).len(), view(&list).is_empty()), (model.len(), model.is_empty()));
            let held: usize = model.iter().map(|text| Stored::of(text).size()).sum();
            prop_assert!(list.allocated() >= held, "{} for {held}", list.allocated());
        }
        let list = view(&list);
        prop_assert_eq!(list.at_end(End::Left), model.front().map(|text| Member::Text(text)));
        prop_assert_eq!(list.at_end(End::Right), model.back().map(|text| Member::Text(text)));
        prop_assert!(list.iter_from(0).eq(model.iter().map(Vec::as_slice)));
        prop_assert!(list.iter_from(0).rev().eq(model.iter().rev().map(Vec::as_slice)));
        let (third, two) = (model.len() / 3, model.len() * 2 / 3);
        prop_assert!(list.iter_between(third, two).eq(model.range(third..two).map(Vec::as_slice)));
        prop_assert!(list.iter_between(third, two).rev().eq(model.range(third..two).rev().map(Vec::as_slice)));
        for (i, text) in model.iter().enumerate() {
            prop_assert_eq!(list.get(i), Some(Member::Text(text)));
            prop_assert!(list.iter_from(0).equal_to(text).eq(model.iter().map(|other| other == text)));
        }
    }
}

#[test]
fn a_list_is_chunked_when_it_has_many_elements_or_many_bytes() {
    let leaves_at = |len: usize| {
        let mut list = empty();
        (1..1000).find(|_| {
            change(&mut list, Change::Push { end: End::Left, value: &vec![b'x'; len] });
            list.object().is_some()
        })
    };
    assert_eq!(
        [0, 15, 99, 199].map(leaves_at),
        [256, 256, run::RUN_BYTES_MAX / 100 + 1, run::RUN_BYTES_MAX / 201 + 1].map(Some)
    );
}

#[test]
fn a_list_that_is_popped_from_the_left_keeps_its_elements_and_frees_its_memory() {
    for (count, len) in [(12, 500), (40, 500), (250, 0), (3000, 0)] {
        let (mut list, mut model) = (empty(), VecDeque::new());
        (0..count).for_each(|number| apply(&mut list, &mut model, number, Step::Push(false, len)));
        while !model.is_empty() {
            apply(&mut list, &mut model, 0, Step::Pop(true, 1));
            assert_eq!(view(&list).len(), model.len());
            assert!(view(&list).iter_between(0, 20).eq(model.iter().take(20)));
            assert!(list.allocated() <= 3 * model.len() * (len + 6) + 512, "{} elements", model.len());
        }
    }
}

#[test]
fn integers_of_seven_digits_take_four_bytes_each() {
    let mut list = empty();
    for number in 1_000_000..1_000_100 {
        change(&mut list, Change::Push { end: End::Right, value: number.to_string().as_bytes() });
    }
    assert_eq!(list.inline_value().map(<[u8]>::len), Some(2 + 100 * 4));
}

#[test]
fn list_stays_chunked_when_its_first_chunks_shrink() {
    let mut list = empty();
    for number in 0..40 {
        change(&mut list, Change::Push { end: End::Right, value: &text(number, 5000) });
    }
    for index in 0..2 {
        change(&mut list, Change::Set { index, value: b"done" });
    }
    assert!(list.object().is_some(), "packed whole, and unpacked by the next change");
    assert_eq!((view(&list).len(), view(&list).encoding()), (40, "quicklist"));
}

#[test]
fn a_million_elements_cost_no_quadratic_time_at_the_ends_or_in_a_removal() {
    let mut list = empty();
    for i in 0..1_000_000u32 {
        let end = if i % 2 == 0 { End::Left } else { End::Right };
        change(&mut list, Change::Push { end, value: &i.to_le_bytes() });
    }
    assert_eq!((view(&list).len(), view(&list).encoding()), (1_000_000, "quicklist"));
    remove(&mut list, (0..1_000_000).filter(|i| i % 2 == 0));
    assert_eq!(view(&list).len(), 500_000);
    for _ in 0..499_999 {
        change(&mut list, Change::Pop { end: End::Right, count: 1 });
    }
    assert_eq!((view(&list).len(), view(&list).encoding()), (1, "listpack"));
    assert!(list.object().is_none(), "it lies in its entry again");
}
