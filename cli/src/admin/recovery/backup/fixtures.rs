//! Small backups for unit tests.

use super::draft::Draft;
use super::folder::Folder;
use super::manifest::{Data, Manifest, Shard};
use std::collections::BTreeMap;

pub(super) const GROUP: &str = "0123456789abcdef0123456789abcdef";

/// Writes a backup of one shard, whose file has these `blocks`.
pub(super) async fn backup(folder: &Folder, group: &str, blocks: &[Vec<u8>]) -> Manifest {
    backup_with(folder, group, blocks, |_| {}).await
}

/// Writes a [`backup`] whose manifest `change` has edited.
pub(super) async fn backup_with(
    folder: &Folder,
    group: &str,
    blocks: &[Vec<u8>],
    change: impl FnOnce(&mut Manifest),
) -> Manifest {
    let (mut draft, mut data) = (Draft::begin(folder).await.expect("an empty folder"), Data::default());
    draft.open([(1, 0)]).await.expect("a file");
    for block in blocks {
        data.file = draft.append(0, block).await.expect("a block is written");
    }
    let mut manifest = Manifest {
        taken: String::new(),
        software: String::new(),
        group: Some(group.to_owned()),
        version: String::new(),
        state: String::new(),
        settings: BTreeMap::new(),
        shards: vec![Shard {
            number: 1,
            id: String::new(),
            slots: Vec::new(),
            nodes: Vec::new(),
            data: Some(data),
        }],
        until: None,
        lacks_unexplained_keys: false,
        standby: None,
    };
    change(&mut manifest);
    draft.finish(&manifest).await.expect("the backup is finished");
    manifest
}

/// Writes a new file.
pub(super) async fn put(folder: &Folder, name: &str, contents: &str) {
    match folder {
        Folder::Directory(dir) => {
            std::fs::create_dir_all(dir)
                .and_then(|()| std::fs::write(dir.join(name), contents))
                .expect("a file");
        }
        Folder::Bucket(prefix) => assert_eq!(prefix.create(name, contents).await, Ok(true)),
    }
}
