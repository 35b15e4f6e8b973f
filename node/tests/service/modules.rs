//! Tests that the built-in modules appear where client libraries look for them.

use crate::wire::{Node, Parts, Value};

#[test]
fn built_in_modules_are_reported_as_redis_reports_modules() {
    let node = Node::start(&[]);
    let mut client = node.client();
    let listed = client.ask("MODULE LIST");
    let modules = Vec::from_iter(listed.list().iter().map(|it| (it.get("name").string(), it.get("ver"))));
    assert_eq!(
        modules,
        [("ReJSON", 80800), ("bf", 80800), ("search", 21005), ("timeseries", 81000), ("vectorset", 1)]
            .map(|(name, version)| (name.to_owned(), Value::Integer(version)))
    );
    assert_eq!(client.ask("HELLO").get("modules"), listed);
    let line = "name=bf,ver=80800,api=1,filters=0,usedby=[],using=[],options=[]";
    for section in ["modules", "default", "all"] {
        assert!(client.info(section).contains(&("module".into(), line.into())), "{section}");
    }
    assert!(client.error("MODULE UNLOAD bf").ends_with("is built in"));

    let commands = client.ask("COMMAND LIST FILTERBY MODULE rejson").texts();
    assert!(commands.contains(&"json.get".into()) && commands.iter().all(|name| name.starts_with("json.")));
    let docs = client.ask("COMMAND DOCS topk.add").get("topk.add");
    assert_eq!([docs.get("group").string(), docs.get("module").string()], ["module", "bf"]);
    assert!(client.ask("COMMAND INFO json.set").list()[0].list()[2].texts().contains(&"module".into()));
}
