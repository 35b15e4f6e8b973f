//! A small value of each registered data type.

use capstan_node_store::registered::TYPES;

/// How to write and check a value. `<key>` stands for its key, and `<n>` for a number that identifies the value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Recipe {
    type_name: &'static str,
    pub(crate) writes: &'static [&'static str],
    pub(crate) read: &'static str,
    pub(crate) reply: &'static str,
}

pub(crate) const RECIPES: &[Recipe] = &[
    Recipe { type_name: "array", writes: &["ARSET <key> 3 e<n>"], read: "ARGET <key> 3", reply: "e<n>" },
    Recipe {
        type_name: "ReJSON-RL",
        writes: &["JSON.SET <key> $ [<n>]"],
        read: "JSON.GET <key>",
        reply: "[<n>]",
    },
    Recipe {
        type_name: "MBbloom--",
        writes: &["BF.ADD <key> <n>"],
        read: "BF.MEXISTS <key> <n>",
        reply: "1",
    },
    Recipe {
        type_name: "MBbloomCF",
        writes: &["CF.INSERT <key> CAPACITY 64 ITEMS <n>"],
        read: "CF.EXISTS <key> <n>",
        reply: "1",
    },
    Recipe {
        type_name: "CMSk-TYPE",
        writes: &["CMS.INITBYDIM <key> 20 3", "CMS.INCRBY <key> a <n>"],
        read: "CMS.QUERY <key> a",
        reply: "<n>",
    },
    Recipe {
        type_name: "TopK-TYPE",
        writes: &["TOPK.RESERVE <key> 3", "TOPK.ADD <key> e<n>"],
        read: "TOPK.LIST <key>",
        reply: "e<n>",
    },
    Recipe {
        type_name: "TDIS-TYPE",
        writes: &["TDIGEST.CREATE <key> COMPRESSION 5", "TDIGEST.ADD <key> <n>.5"],
        read: "TDIGEST.MAX <key>",
        reply: "<n>.5",
    },
    Recipe {
        type_name: "vectorset",
        writes: &["VADD <key> VALUES 2 1 0 e<n>", "VADD <key> VALUES 2 0 1 far"],
        read: "VSIM <key> VALUES 2 1 0",
        reply: "e<n> far",
    },
    Recipe {
        type_name: "trietype0",
        writes: &["FT.SUGADD <key> e<n> 2", "FT.SUGADD <key> other 1"],
        read: "FT.SUGGET <key> e",
        reply: "e<n>",
    },
    Recipe {
        type_name: "TSDB-TYPE",
        writes: &["TS.ADD <key> 1 <n>.25 LABELS kind single", "TS.ADD <key> 2 -1"],
        read: "TS.RANGE <key> - +",
        reply: "1 <n>.25 2 -1",
    },
];

#[test]
fn every_registered_type_has_a_recipe() {
    let names = Vec::from_iter(RECIPES.iter().map(|recipe| recipe.type_name));
    assert_eq!(names, Vec::from_iter(TYPES.iter().map(|data_type| data_type.name)));
}
