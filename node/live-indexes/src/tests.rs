//! Tests of the queue and the progress of one index, without its background thread.

use crate::live::LiveIndex;
use crate::progress::Progress;
use crate::{Pace, Schema};
use capstan_node_store::Lanes;
use capstan_node_store::accounts::Account;
use capstan_node_store::slot_set::SlotSet;
use capstan_proto::env::UnixMs;
use capstan_proto::slot::Slot;
use capstan_search_engine::{Document, Scope};
use std::sync::Arc;

fn schema(parts: &[&str]) -> Arc<Schema> {
    let parts = Vec::from_iter(parts.iter().map(|part| part.split(' ').map(Vec::from).collect()));
    Schema::parse("index", &parts).unwrap()
}

#[test]
fn writes_during_a_search_queue_only_changed_documents_and_count_no_memory() {
    let (lanes, schema) = (Arc::new(Lanes::new(1, 1, 1)), schema(&["SCHEMA text TAG"]));
    let index = LiveIndex::new(Arc::clone(&schema), Arc::clone(&lanes), Progress::new(SlotSet::default()));
    let [old, new] = [[b'a'; 10_000], [b'b'; 10_000]]
        .map(|text| Document::from_hash(&schema.definition, 0, |_| Some(&text)).unwrap());
    let write = |document: &Document, expires| {
        index.set(Slot::of_key(b"key"), b"key", Some(document.clone()), Some(UnixMs(expires)))
    };
    write(&old, 1);
    let counted = lanes.memory_in(Account::Counted);
    index.read_blocking(|_| {
        (0..100)
            .for_each(|_| index.set(Slot::of_key(b"other"), b"other", Some(old.clone()), Some(UnixMs(1))));
        let before = index.queued_bytes();
        [&old, &new, &old]
            .into_iter()
            .for_each(|document| (1..=20).for_each(|expires| write(document, expires)));
        assert_eq!((index.queued_bytes() - before) / 10_000, 2);
        assert_eq!(lanes.memory_in(Account::Counted), counted);
    });
    index.catch_up(&Pace::Until(&|| false)).unwrap();
    index.read_blocking(|index| {
        let keys_at = |now| {
            let (slots, now) = (&SlotSet::all(), UnixMs(now));
            index
                .view(Scope { slots, excluded_keys: &[], now, should_stop: &|_| false, may_hold: &|_| true })
                .unwrap()
                .key_count()
        };
        assert!(index.has_document(b"key", &old) && [19, 20].map(keys_at) == [1, 0]);
    });
}

#[test]
fn old_fields_serve_the_slots_that_were_complete_until_they_are_cleared() {
    let (all, slot) = (SlotSet::all(), Slot::of_key(b"key"));
    let (one, mut progress) = (SlotSet::from_iter([slot]), Progress::new(SlotSet::from_iter([slot])));
    let old_fields = |progress: &Progress| progress.old_fields_for(&all).map(|old| old.count);
    progress.restart_for_new_fields(&schema(&["SCHEMA first TAG"]));
    assert_eq!(old_fields(&progress), None);
    progress.add_scanned(&one);
    assert_eq!(old_fields(&progress), Some(1));
    progress.restart_for_new_fields(&schema(&["SCHEMA first TAG", "second TAG"]));
    assert_eq!(old_fields(&progress), Some(1), "the second field is still incomplete");
    assert_eq!(progress.kept_fields(slot), 1);
    progress.add_cleared(slot);
    assert_eq!((old_fields(&progress), progress.kept_fields(slot)), (None, 0));
}
