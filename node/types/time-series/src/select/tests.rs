//! Tests of the commands that select series by their labels.

use crate::TIME_SERIES;
use capstan_node_datatype::resp::Resp;
use capstan_type_testkit::Sandbox;

fn sandbox_with(lines: &[&str]) -> Sandbox {
    let mut sandbox = Sandbox::new(&TIME_SERIES, 1);
    for line in lines {
        let reply = sandbox.run_line(line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    sandbox
}

fn rooms() -> Sandbox {
    sandbox_with(&[
        "TS.ADD a 1 1 LABELS room hall floor 1",
        "TS.MADD a 2 5 a 3 6",
        "TS.ADD b 2 2 LABELS room hall floor 2 note x=y",
        "TS.CREATE c LABELS room study",
        "TS.ADD unlabelled 1 1",
    ])
}

/// Asserts the reply to each line. An expected reply omits the lengths of strings.
#[track_caller]
fn expect(sandbox: &mut Sandbox, exchanges: &[(&str, &str)]) {
    for (line, expected) in exchanges {
        let reply = sandbox.run_line(line);
        let parts = Vec::from_iter(reply.split(' ').filter(|part| !part.starts_with('$') || *part == "$-1"));
        assert_eq!(parts.join(" "), *expected, "{line}");
    }
}

#[test]
fn filter_selects_the_series_that_satisfy_all_expressions() {
    let exchanges = [
        ("TS.QUERYINDEX room=hall", "*2 a b"),
        ("TS.QUERYINDEX room=(study,hall,hall) floor!=2", "*2 a c"),
        ("TS.QUERYINDEX room=(study,hall) floor!=(1,2)", "*1 c"),
        ("TS.QUERYINDEX room=(study,hall) floor=", "*1 c"),
        ("TS.QUERYINDEX room=hall note!=", "*1 b"),
        ("TS.QUERYINDEX room=hall floor!=()", "*2 a b"),
        ("TS.QUERYINDEX room=hall room=study", "*0"),
        ("TS.QUERYINDEX room=()", "*0"),
        ("TS.QUERYINDEX ROOM=hall", "*0"),
        ("TS.QUERYINDEX note=x=y", "*1 b"),
    ];
    expect(&mut rooms(), &exchanges);
}

#[test]
fn invalid_commands_get_the_errors_of_redis() {
    let mut sandbox = rooms();
    let many_values = format!("TS.QUERYINDEX room=({}x)", "x,".repeat(16_384));
    let many_expressions = format!("TS.QUERYINDEX{}", " room=hall".repeat(101));
    for (line, error) in [
        ("TS.QUERYINDEX room", "failed parsing labels"),
        ("TS.QUERYINDEX room=(hall", "failed parsing labels"),
        ("TS.QUERYINDEX room=(hall,)", "failed parsing labels"),
        ("TS.QUERYINDEX room!=hall floor!=", "at least one matcher"),
        (&many_values, "at most 100 expressions and 16384 values"),
        (&many_expressions, "at most 100 expressions and 16384 values"),
        ("TS.MGET room=hall floor=1", "wrong number of arguments"),
        ("TS.MGET SELECTED_LABELS FILTER room=hall", "at least 1 parameter"),
        ("TS.MGET WITHLABELS SELECTED_LABELS room FILTER room=hall", "together"),
        ("TS.MRANGE - + room=hall", "missing FILTER argument"),
        ("TS.MRANGE - + FILTER GROUPBY room REDUCE sum", "missing labels"),
        ("TS.MRANGE - + GROUPBY room REDUCE sum FILTER room=hall", "after filter"),
        ("TS.MRANGE - + FILTER room=hall GROUPBY room", "wrong number of arguments"),
        ("TS.MRANGE - + FILTER room=hall GROUPBY room REDUCE last", "Invalid reducer"),
        (
            "TS.MRANGE - + EXCLUDEEMPTY FILTER room=hall GROUPBY room REDUCE sum",
            "EXCLUDEEMPTY is not allowed",
        ),
        (
            "TS.MRANGE - + AGGREGATION min,max 1 FILTER room=hall GROUPBY room REDUCE sum",
            "multiple aggregators",
        ),
        ("TS.QUERYLABELS KEYS", "unknown subtype"),
        ("TS.QUERYLABELS VALUES", "wrong number of arguments"),
        ("TS.QUERYLABELS LABELS room=hall", "expected FILTER"),
        ("TS.QUERYLABELS LABELS FILTER", "no filter expressions"),
    ] {
        let reply = sandbox.run_line(line);
        assert!(reply.starts_with("-ERR") && reply.contains(error), "{error}: {reply}");
    }
}

#[test]
fn replies_have_the_shapes_of_resp2() {
    let exchanges = [
        ("TS.MGET FILTER room=(hall,study) floor!=2", "*2 *3 a *0 *2 :3 +6 *3 c *0 *0"),
        ("TS.MGET SELECTED_LABELS FLOOR note FILTER floor=1", "*1 *3 a *2 *2 floor 1 *2 note $-1 *2 :3 +6"),
        (
            "TS.MREVRANGE - + WITHLABELS COUNT 1 FILTER floor=1",
            "*1 *3 a *2 *2 room hall *2 floor 1 *1 *2 :3 +6",
        ),
        ("TS.MRANGE - + AGGREGATION min,max 10 FILTER floor=1", "*1 *3 a *0 *1 *3 :0 +1 +6"),
        (
            "TS.MRANGE 3 + SELECTED_LABELS floor EXCLUDEEMPTY FILTER room=hall",
            "*1 *3 a *1 *2 floor 1 *1 *2 :3 +6",
        ),
        (
            "TS.MREVRANGE - + WITHLABELS COUNT 2 FILTER room=hall GROUPBY room REDUCE sum",
            "*1 *3 room=hall *3 *2 room hall *2 __reducer__ sum *2 __source__ a,b *2 *2 :3 +6 *2 :2 +7",
        ),
        ("TS.MRANGE - + FILTER room=study GROUPBY floor REDUCE sum", "*0"),
        ("TS.QUERYLABELS LABELS", "*3 floor note room"),
        ("TS.QUERYLABELS VALUES room", "*2 hall study"),
        ("TS.QUERYLABELS VALUES floor FILTER room=study", "*0"),
    ];
    expect(&mut rooms(), &exchanges);
}

#[test]
fn replies_have_the_shapes_of_resp3() {
    let mut sandbox = rooms();
    sandbox.resp = Resp::Three;
    let exchanges = [
        ("TS.QUERYINDEX room=hall", "~2 a b"),
        ("TS.MGET SELECTED_LABELS note FILTER floor=1", "%1 a *2 %1 note _ *2 :3 ,6"),
        ("TS.MRANGE - + AGGREGATION avg 10 FILTER floor=1", "%1 a *3 %0 %1 aggregators *1 avg *1 *2 :0 ,4"),
        (
            "TS.MRANGE 2 2 WITHLABELS FILTER room=hall GROUPBY room REDUCE max",
            "%1 room=hall *4 %1 room hall %1 reducers *1 max %1 sources *2 a b *1 *2 :2 ,5",
        ),
    ];
    expect(&mut sandbox, &exchanges);
}

#[test]
fn reducers_skip_nan_unless_they_count_it() {
    let mut sandbox =
        sandbox_with(&["TS.ADD a 1 nan LABELS k v", "TS.ADD b 1 4 LABELS k v", "TS.MADD a 2 nan b 2 nan"]);
    for (reducer, first, second) in [
        ("sum", "4", "NaN"),
        ("min", "4", "NaN"),
        ("count", "1", "0"),
        ("countNaN", "1", "2"),
        ("countAll", "2", "2"),
    ] {
        let line = format!("TS.MRANGE - + FILTER k=v GROUPBY k REDUCE {reducer}");
        expect(&mut sandbox, &[(&line, &format!("*1 *3 k=v *0 *2 *2 :1 +{first} *2 :2 +{second}"))]);
    }
}

#[test]
fn latest_adds_the_open_bucket_of_a_rule() {
    let mut sandbox = sandbox_with(&[
        "TS.CREATE source",
        "TS.CREATE sums LABELS k v",
        "TS.CREATERULE source sums AGGREGATION sum 10",
        "TS.MADD source 1 1 source 11 2 source 12 3",
    ]);
    let exchanges = [
        ("TS.MGET FILTER k=v", "*1 *3 sums *0 *2 :0 +1"),
        ("TS.MGET LATEST FILTER k=v", "*1 *3 sums *0 *2 :10 +5"),
        ("TS.MRANGE - + LATEST FILTER k=v", "*1 *3 sums *0 *2 *2 :0 +1 *2 :10 +5"),
    ];
    expect(&mut sandbox, &exchanges);
}
