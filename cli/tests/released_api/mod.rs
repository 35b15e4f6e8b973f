//! Tests that a program which was written against a released `capstan-proto` compiles and works.

mod client;

use crate::addresses;
use crate::servers::Servers;
use client::Client;

#[tokio::test]
async fn admin_client_of_0_4_0_reads_and_changes_the_cluster() -> client::Result<()> {
    let servers = Servers::start(1, &["127.0.0.1"; 2]);
    servers.wait("both nodes have registered", |all| addresses(all).len() == 2);
    let nodes = addresses(&servers);
    servers.json(&["create", "--yes", "--replicas", "1", "--patience", "60", &nodes[0], &nodes[1]]);

    let meta = format!("127.0.0.1:{}", servers.meta_port(1));
    let mut client = Client::connect(&meta).await?;
    assert_eq!(client.voters().await?, [meta]);
    assert_eq!(client.owner(16383).await?, Some((1, 1)));

    assert_eq!(client.set([1; 16], "hold-limit", "5000").await?, "5000");
    assert_eq!(client.topology().await?.setting("hold-limit"), Some("5000"));
    let history = client.history().await?;
    let is_the_change =
        |(who, what): &(String, String)| who.contains("released-client") && what.contains("hold-limit");
    assert!(history.iter().any(is_the_change), "{history:?}");

    let refusal = client.set([2; 16], "no-such-setting", "1").await.expect_err("it is refused");
    assert!(refusal.to_string().contains("no-such-setting"), "{refusal}");
    Ok(())
}
