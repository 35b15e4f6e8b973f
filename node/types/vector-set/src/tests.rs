//! Tests the commands against replies recorded from Redis 8.8, and the graph through every kind of copy.

use crate::VECTOR_SET;
use crate::filter::Filter;
use crate::set::VectorSet;
use capstan_node_datatype::DataType;
use capstan_node_datatype::rdb::input::Input;
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::{OwnedChange, OwnedValue, Sandbox, conformance};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

fn check_replies(sandbox: &mut Sandbox, script: &str) {
    for (command, reply) in script.lines().map(|line| line.trim().split_once(" => ").unwrap()) {
        assert_eq!(sandbox.run_line(command), reply, "{command}");
    }
}

#[test]
fn vector_sets_keep_the_contract_of_a_data_type() {
    conformance::check(&VECTOR_SET, 1);
}

#[test]
fn replies_equal_those_of_redis() {
    let sandbox = &mut Sandbox::new(&VECTOR_SET, 1);
    check_replies(
        sandbox,
        "VADD k VALUES 3 9 9 9 a SETATTR x => :1
        VADD k VALUES 3 1 2 3 a => :0
        VADD k VALUES 3 0 0 0 z => :1
        VEMB k a => *3 $17 0.992125928401947 $17 2.007874011993408 $1 3
        VEMB k a RAW => *4 +int8 $3 *U\x7f $18 3.7416574954986572 $18 0.8017836809158325
        VSIM k ELE a WITHSCORES WITHATTRIBS => *6 $1 a $1 1 $1 x $1 z $3 0.5 $-1
        VSIM k ELE a EPSILON 0.4 => *1 $1 a
        VSIM k VALUES 2 1 1 => -ERR Vector dimension mismatch - got 2 but set has 3
        VADD k VALUES 3 1 2 3 a BIN => -ERR asked quantization mismatch with existing vector set
        VRANGE k (a [z => *1 $1 z
        VRANGE k [z [a => *0
        VADD bits VALUES 3 1 -2 0 a BIN => :1
        VEMB bits a => *3 $1 1 $2 -1 $2 -1
        VSIM bits VALUES 3 1 2 3 WITHSCORES => *2 $1 a $18 0.3333333134651184
        VADD reduced REDUCE 2 VALUES 3 1 2 3 a NOQUANT => :1
        VEMB reduced a => *2 $17 3.464101552963257 $17 1.154700517654419
        VRANDMEMBER reduced -2 => *2 $1 a $1 a
        VREM reduced a => :1
        VDIM reduced => -ERR key does not exist",
    );
    sandbox.resp = Resp::Three;
    check_replies(
        sandbox,
        "VSETATTR k a '' => #t
        VSIM k ELE a COUNT 1 WITHSCORES WITHATTRIBS => %1 $1 a *2 ,1 _",
    );
}

#[test]
fn vector_without_a_finite_length_creates_nothing() {
    let mut sandbox = Sandbox::new(&VECTOR_SET, 1);
    for vector in ["VALUES 1 inf", "VALUES 1 1e30", r#"FP32 "\xff\xff\xff\xff""#] {
        assert!(
            sandbox.run_line(&format!("VADD k {vector} a")).contains("finite")
                && sandbox.value(b"k").is_none()
        );
    }
}

#[test]
fn filters_follow_the_precedence_and_conversions_of_redis() {
    let attributes = br#"{"n":5,"s":"a\"b","d":"5","t":true,"z":null,"l":[1,"a"],"o":{},"a-b":1,"n":6}"#;
    for (expected, expressions) in [
        (
            Some(true),
            r#".n==5;.d==5;.s==0;.z==null;"1" in .l;"b" in .s;.n in [1,5,];.a-b;.n -1==4;2**3**2==512;-2**2==4;not 2+1;1 or 0 and 0;9-2-3==4;7%4*2==6;.t==true;.s=="a\"b";1e-3<1"#,
        ),
        (Some(false), r#".d=="5.0";.z==0;!.missing;1 or .o;5 in .d;.n in [];not .n==4;.s>"a";''"#),
        (None, r#";();(1;1);1 1;"a;.o.a;1=1;1 AND 1;-.n;1 in [[1]];1 in [1 2]"#),
        (None, &format!("{}1", "!".repeat(10_000))),
    ] {
        for text in expressions.split(';') {
            assert_eq!(
                Filter::parse(text.as_bytes()).ok().map(|filter| filter.matches(attributes)),
                expected,
                "{text}"
            );
        }
    }
}

#[test]
fn filter_stops_matching_after_too_much_work() {
    let filter = Filter::parse("1".repeat(65_536).as_bytes()).unwrap();
    assert_eq!((0..20_000).filter(|_| filter.matches(b"{}")).count(), 16_384);
    assert!(filter.is_exhausted());
}

const ELEMENTS: usize = 600;

fn random_vector(rng: &mut SmallRng) -> String {
    (0..6).fold("VALUES 6".into(), |text, _| format!("{text} {}", rng.random_range(-99..100)))
}

/// Every tenth element has the same vector.
fn add(sandbox: &mut Sandbox, number: usize, rng: &mut SmallRng) {
    let vector = if number.is_multiple_of(10) { "VALUES 6 1 1 1 1 1 1".into() } else { random_vector(rng) };
    let reply =
        sandbox.run_line(&format!(r#"VADD k {vector} e{number} M 6 EF 24 SETATTR '{{"n":{number}}}'"#));
    assert!(reply.starts_with(':'), "{reply}");
}

fn filled(seed: u64) -> (Sandbox, SmallRng) {
    println!("seed {seed}");
    let (mut sandbox, mut rng) = (Sandbox::new(&VECTOR_SET, seed), SmallRng::seed_from_u64(seed));
    sandbox.checks_replica = false;
    (0..ELEMENTS).for_each(|number| add(&mut sandbox, number, &mut rng));
    (sandbox, rng)
}

/// Returns the fraction of vertices that a walk finds by their own vector. VSIM would hide a broken graph behind a scan.
fn reachable_fraction(set: &VectorSet) -> f64 {
    assert!(!set.graph.has_absent());
    let found = set.vertices().filter(|vertex| {
        let query = capstan_hnsw::Query {
            vector: &set.graph.vector(*vertex),
            ef: 8,
            radius: None,
            filter: &|_| true,
        };
        set.graph.search(&query, &mut |_| Ok(())).unwrap()[0].id() == *vertex
    });
    found.count() as f64 / set.graph.vector_count() as f64
}

#[test]
fn graph_and_memory_stay_level_while_every_vector_is_replaced_five_times() {
    let (mut sandbox, mut rng) = filled(1);
    let fresh_bytes = sandbox.value(b"k").unwrap().borrowed().memory();
    (0..5 * ELEMENTS).for_each(|number| add(&mut sandbox, number % ELEMENTS, &mut rng));
    let value = sandbox.value(b"k").unwrap();
    assert!(reachable_fraction(set_in(value)) > 0.98 && value.borrowed().memory() < fresh_bytes * 11 / 10);
    assert!(reachable_fraction(set_in(&OwnedValue::from_rdb(&VECTOR_SET, &value.to_rdb()).unwrap())) > 0.98);
}

#[test]
fn copy_of_a_changing_set_has_its_elements_and_a_working_graph() {
    let (mut sandbox, mut rng) = filled(2);
    let (mut copy, mut next) = (None::<OwnedValue>, Some(0));
    let copy_part = |from: &OwnedValue, start, bytes, to: &mut _| {
        from.borrowed()
            .describe(start..u64::MAX, bytes, &mut |change| _ = OwnedChange::checked(change).apply_to(to))
    };
    while let Some(start) = next {
        next = copy_part(sandbox.value(b"k").unwrap(), start, 2000, &mut copy);
        // The original is itself a copy, whose last part is logged now.
        copy_part(sandbox.value(b"k").unwrap(), u64::MAX, 0, &mut copy);
        // The receiver restarts from a checkpoint.
        copy_part(&copy.take().unwrap(), 0, usize::MAX, &mut copy);
        for _ in 0..20 {
            match (rng.random_range(0..ELEMENTS), rng.random_bool(0.3)) {
                (number, true) => _ = sandbox.run_line(&format!("VREM k e{number}")),
                (number, false) => add(&mut sandbox, number, &mut rng),
            }
            sandbox.log().iter().for_each(|(_, change)| _ = change.as_ref().unwrap().apply_to(&mut copy));
        }
    }
    assert_eq!(copy.as_ref().map(OwnedValue::checksum), sandbox.value(b"k").map(OwnedValue::checksum));
    assert!(reachable_fraction(set_in(&copy.unwrap())) > 0.98);
}

#[test]
fn filtered_search_returns_count_elements_if_that_many_match() {
    let (mut sandbox, mut rng) = filled(3);
    for matches in [ELEMENTS, ELEMENTS / 2, 6, 1, 0] {
        let line = format!("VSIM k {} COUNT 3 EF 16 FILTER .n<{matches}", random_vector(&mut rng));
        let reply = sandbox.run_line(&line);
        assert!(reply.starts_with(&format!("*{}", matches.min(3))), "{line}: {reply}");
        assert_eq!(reply, sandbox.run_line(&format!("{line} TRUTH")));
    }
}

fn set_in(value: &OwnedValue) -> &VectorSet {
    value.borrowed().view::<VectorSet>().flatten().unwrap()
}

fn dumped_and_loaded(set: &VectorSet) -> VectorSet {
    let mut file = Vec::new();
    crate::rdb::write(set, &mut file);
    crate::rdb::read(&mut Input::new(&file)).unwrap()
}

#[test]
fn copies_and_dumps_remember_which_elements_wait_to_be_linked_again() {
    let (sandbox, _) = filled(5);
    let pending_names = |set: &VectorSet| -> std::collections::BTreeSet<_> {
        let pending = set.elements().iter().filter(|element| set.graph.is_pending(element.vertex));
        pending.map(|element| element.name.clone()).collect()
    };
    let mut original = set_in(sandbox.value(b"k").unwrap()).clone();
    Vec::from_iter(original.vertices().step_by(2))
        .into_iter()
        .for_each(|vertex| original.graph.make_pending(vertex));
    let mut copy = VectorSet::new(original.shape, &original.matrix);
    VectorSet::describe(Some(&original), 0..u64::MAX, usize::MAX, &mut |change| {
        _ = copy.apply_change(change)
    });
    for set in [copy, dumped_and_loaded(&original)] {
        assert_eq!(pending_names(&set), pending_names(&original));
    }
}

#[test]
fn copy_links_again_the_elements_whose_neighbours_were_removed_meanwhile() {
    let (mut sandbox, _) = filled(4);
    let (mut copy, mut next) = (None::<OwnedValue>, Some(0));
    let mut copy_part = |from: &OwnedValue, bytes, to: &mut _| {
        next = from.borrowed().describe(next.unwrap()..u64::MAX, bytes, &mut |change| {
            _ = OwnedChange::checked(change).apply_to(to)
        });
    };
    (0..ELEMENTS / 4).for_each(|_| copy_part(sandbox.value(b"k").unwrap(), 1, &mut copy));
    for number in (5..ELEMENTS * 3 / 4).rev() {
        sandbox.run_line(&format!("VREM k e{number}"));
        sandbox.log().iter().for_each(|(_, change)| _ = change.as_ref().unwrap().apply_to(&mut copy));
    }
    copy_part(sandbox.value(b"k").unwrap(), usize::MAX, &mut copy);
    // A file of 0.5.0 has the damage, and no record of it.
    let mut unmarked = set_in(copy.as_ref().unwrap()).clone();
    for vertex in Vec::from_iter(unmarked.vertices()) {
        let mut buffer = Vec::new();
        let links = unmarked.graph.write_links(vertex, &mut buffer);
        unmarked.graph.adopt_stored_links(vertex, links);
    }
    for (name, set) in [("copy", set_in(&copy.unwrap())), ("stored", &dumped_and_loaded(&unmarked))] {
        let (graph, while_pending) = (&set.graph, reachable_fraction(set));
        assert!(graph.has_work());
        while graph.has_work() {
            graph.relink_some();
        }
        let linked = reachable_fraction(set);
        assert!(while_pending > 0.97 && linked > 0.97, "{name}: {while_pending}, and then {linked}");
    }
}
