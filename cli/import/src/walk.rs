//! SCAN over every database of every primary. It starts again if a node fails or slots change owner, since
//! either can hide keys.

use crate::client::{Client, Retries, check_reply};
use crate::layout::Layout;
use crate::resp;
use crate::selection::{Key, Selection};
use crate::{Error, Result};

const PAGE_KEYS: &str = "1000";
const RESTARTS_MAX: usize = 20;

pub(crate) enum Page {
    /// A key may appear on more than one page.
    Keys(Vec<Key>),
    /// The walk starts again.
    Restart,
    End,
}

pub(crate) struct Walk {
    selection: Selection,
    /// The TYPE option of SCAN.
    only_type: Option<&'static str>,
    /// The owners of the slots when the scan started, to detect resharding. `None` before the first page.
    layout: Option<Layout>,
    /// The nodes and databases left to scan. The last one is being scanned, and `cursor` belongs to it.
    left: Vec<(String, u8)>,
    cursor: String,
    /// The run id of the process that returned the cursor, which is valid only for that process.
    run_id: String,
    restarts: usize,
}

/// Returns the primary, the database number and the key count for each selected database that has keys.
pub(crate) async fn key_counts(client: &mut Client, selection: &Selection) -> Result<Vec<(String, u8, u64)>> {
    let (nodes, serving) = (client.layout.primaries.clone(), client.layout.serving());
    let replies = client.call_each(&nodes, 0, &resp::encode(&["INFO", "keyspace"])).await;
    let mut found = Vec::new();
    for (node, reply) in nodes.iter().zip(replies) {
        let info = match reply.and_then(|reply| check_reply(reply, "INFO", &client.label(node))) {
            Ok(reply) => reply.text(),
            Err(error) if serving.contains(node) => return Err(error),
            Err(_) => continue,
        };
        for (db, keys) in resp::databases(&info) {
            match u8::try_from(db) {
                Ok(1..) if client.skips_pinned => {}
                Ok(db) => found.extend(selection.has_db(db).then(|| (node.clone(), db, keys))),
                Err(_) if selection.database.is_some() => {}
                Err(_) => {
                    let label = client.label(node);
                    return Err(Error::Refused(format!(
                        "{label} has keys in database {db}; the limit is 255"
                    )));
                }
            }
        }
    }
    Ok(found)
}

impl Walk {
    pub(crate) fn new(selection: Selection) -> Self {
        let (cursor, run_id) = Default::default();
        Self { selection, only_type: None, layout: None, left: Vec::new(), cursor, run_id, restarts: 0 }
    }

    /// Starts a walk over the keys of one type, by the name that TYPE gives it.
    pub(crate) fn of_type(selection: Selection, type_name: &'static str) -> Self {
        Self { only_type: Some(type_name), ..Self::new(selection) }
    }

    pub(crate) async fn next(&mut self, client: &mut Client) -> Result<Page> {
        if self.layout.is_none() {
            let mut retries = Retries::default();
            while let Err(error) = self.start(client).await {
                client.recover(&mut retries, error).await?;
            }
        }
        match self.page(client).await {
            Err(Error::Unavailable(_)) if self.restarts < RESTARTS_MAX => {
                (self.layout, self.restarts) = (None, self.restarts + 1);
                Ok(Page::Restart)
            }
            other => other,
        }
    }

    async fn start(&mut self, client: &mut Client) -> Result<()> {
        client.refresh().await?;
        // Probe each node with SCAN, which fails while it is loading. INFO would succeed, but leave out the
        // databases that are not loaded yet.
        for node in client.layout.serving() {
            client.ask(&node, 0, &["SCAN", "0", "COUNT", "1"]).await?;
        }
        self.left =
            key_counts(client, &self.selection).await?.into_iter().map(|(node, db, _)| (node, db)).collect();
        (self.layout, self.cursor) = (Some(client.layout.clone()), "0".into());
        Ok(())
    }

    async fn page(&mut self, client: &mut Client) -> Result<Page> {
        let Some((node, db)) = self.left.last().cloned() else {
            client.refresh().await?;
            if self.layout.as_ref().is_some_and(|layout| layout.has_same_owners(&client.layout)) {
                return Ok(Page::End);
            }
            return Err(Error::Unavailable(format!(
                "slots of the {} keep changing owner; try again when its resharding is over",
                client.endpoint.name
            )));
        };
        let mut words = vec!["SCAN", &self.cursor, "COUNT", PAGE_KEYS];
        if let [pattern] = &self.selection.patterns[..] {
            words.extend(["MATCH", pattern]);
        }
        if let Some(type_name) = self.only_type {
            words.extend(["TYPE", type_name]);
        }
        let reply = client.ask(&node, db, &words).await?;
        let [cursor, names] = reply.items() else {
            return Err(Error::Refused(format!("{} gave a malformed reply to SCAN", client.label(&node))));
        };
        let run_id = client.run_id(&node, db);
        if self.cursor != "0" && self.run_id != run_id {
            return Err(Error::Unavailable(format!("{} has restarted", client.label(&node))));
        }
        run_id.clone_into(&mut self.run_id);
        self.cursor = cursor.text();
        if self.cursor == "0" {
            self.left.pop();
        }
        let selected = names.items().iter().filter(|name| self.selection.has(db, name.bytes()));
        Ok(Page::Keys(selected.map(|name| Key::new(db, name.bytes())).collect()))
    }
}
