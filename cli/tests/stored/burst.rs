//! Tests of a backup during which clients write more than the backlog keeps.

use super::formed;
use crate::addresses;
use crate::servers::Servers;
use capstan_node::backup::wire::{Link, Reply, Request};
use capstan_proto::auth::Secret;
use capstan_proto::env::Env;
use capstan_proto::slot::{Slot, SlotRange};
use capstan_testkit::wire::{Wire, info_field};

const VALUE_BYTES: usize = 256 * 1024;
/// A burst of this many values fills more than two segments of the WAL.
const BURST_VALUES: usize = 160;

fn number(servers: &Servers, node: &str, field: &str) -> u64 {
    info_field(&servers.tell(node, "INFO everything"), field).and_then(|it| it.parse().ok()).expect(field)
}

async fn ask(link: &mut Link, request: Request) -> std::io::Result<Reply> {
    link.send_request(&request, &[]).await?;
    link.reply().await
}

async fn export_until_done(link: &mut Link) -> std::io::Result<Vec<u8>> {
    let mut effects = Vec::new();
    loop {
        let reply = ask(link, Request::Next).await?;
        effects.extend(reply.payload);
        if reply.done {
            return Ok(effects);
        }
    }
}

/// Acts as `capstan backup create`, but stops reading while a burst is written and a checkpoint follows. Returns the
/// bytes that the node has read from its WAL, if it has one, or the error that has ended the export.
fn export_through_a_burst(settings: &[&[&str]]) -> std::io::Result<Option<u64>> {
    let servers = formed(1, 0);
    let node = addresses(&servers).remove(0);
    let mut client = Wire::connect(node.parse().expect("an address")).expect("a connection");
    for setting in [&["repl-backlog-size", "1mb"][..]].iter().chain(settings) {
        assert_eq!(client.ask(&[&["CONFIG", "SET"], *setting].concat()).expect("a reply"), b"+OK\r\n");
    }
    let peer_port = number(&servers, &node, "tcp_port") + u64::from(capstan_node::config::PEER_PORT_OFFSET);
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
        let (mut link, _) =
            Link::open(&Env::real(), &Secret::NONE, &format!("127.0.0.1:{peer_port}")).await?;
        ask(&mut link, Request::Copy(SlotRange::of(&Slot::all().collect()))).await?;
        export_until_done(&mut link).await?;

        for count in 0..BURST_VALUES {
            let value = format!("<{count}>{}", "x".repeat(VALUE_BYTES));
            assert_eq!(client.ask(&["SET", "key", &value]).expect("a reply"), b"+OK\r\n");
        }
        let checkpoints = number(&servers, &node, "aof_rewrites");
        let has_wal = number(&servers, &node, "aof_enabled") == 1;
        if has_wal {
            servers.wait("a checkpoint begins", |all| all.tell(&node, "BGREWRITEAOF").starts_with('+'));
            servers.wait("the checkpoint has ended", |all| {
                number(all, &node, "aof_rewrites") > checkpoints
                    && number(all, &node, "aof_rewrite_in_progress") == 0
            });
        }

        let effects = export_until_done(&mut link).await?;
        let text = String::from_utf8_lossy(&effects);
        let counts = text.split('<').filter_map(|rest| rest.split_once(">xxx")?.0.parse::<usize>().ok());
        assert!(counts.eq(0..BURST_VALUES), "the export has every write, in order");
        Ok(has_wal.then(|| number(&servers, &node, "capstan_wal_sent_bytes")))
    })
}

const SMALL_HOLD: &[&str] = &["client-output-buffer-limit", "replica 2mb 0 0"];
const NO_WAL: &[&str] = &["appendonly", "no"];

#[test]
#[ignore = "slow"]
fn backlog_keeps_a_burst_for_a_backup() {
    assert_eq!(export_through_a_burst(&[NO_WAL]).expect("it finishes"), None);
}

#[test]
#[ignore = "slow"]
fn backup_reads_a_larger_burst_from_the_wal_even_after_a_checkpoint() {
    let from_wal = export_through_a_burst(&[SMALL_HOLD]).expect("it finishes").expect("a WAL");
    assert!(from_wal > (BURST_VALUES * VALUE_BYTES / 2) as u64, "{from_wal}");
}

#[test]
#[ignore = "slow"]
fn backup_that_falls_behind_without_a_wal_names_the_limit() {
    let error = export_through_a_burst(&[SMALL_HOLD, NO_WAL]).expect_err("the log is gone").to_string();
    assert!(
        error.contains("clients write faster") && error.contains("client-output-buffer-limit"),
        "{error}"
    );
}
