//! CLUSTER SET-CONFIG-EPOCH, which sets the config epoch that a node joins with, and CLUSTER BUMPEPOCH, which
//! raises it.

use super::change::{Asked, Deed};
use crate::control::admin::Done;
use crate::resp::Error;
use capstan_proto::ids::ConfigEpoch;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::asked::Ask;

/// `CLUSTER SET-CONFIG-EPOCH config-epoch`
pub(super) fn set(asked: &Asked<'_>) -> Result<Deed, Error> {
    let epoch = asked.args.int(2)?;
    let Ok(epoch) = u64::try_from(epoch) else {
        return Err(Error::err(format!("Invalid config epoch specified: {epoch}")));
    };
    if asked.view.nodes().count() > 1 {
        let text = "The user can assign a config epoch only when the node does not know any other node.";
        return Err(Error::err(text));
    }
    if asked.view.own_epoch() != ConfigEpoch::default() {
        return Err(Error::err("Node config epoch is already non-zero"));
    }
    Ok(match epoch {
        0 => Deed::Done(Done::AsAsked),
        _ => Deed::Ask(vec![asked.of_me(Ask::ConfigEpoch(epoch))]),
    })
}

/// `CLUSTER BUMPEPOCH`
pub(super) fn bump(asked: &Asked<'_>) -> Result<Deed, Error> {
    let leads = asked.view.shard().is_some_and(|shard| shard.primary == asked.view.me());
    Ok(match leads {
        true => Deed::Ask(vec![asked.of_me(Ask::BumpEpoch(v1::Nothing {}))]),
        false => Deed::Done(Done::Epoch { epoch: asked.view.own_epoch(), raised: false }),
    })
}

#[cfg(test)]
mod tests {
    use super::super::change::tests::judged;
    use crate::view::samples::{cluster, node};
    use capstan_proto::ids::ConfigEpoch;
    use capstan_proto::migration::Staged;
    use capstan_proto::topology::Row;

    #[test]
    fn only_a_node_that_is_alone_and_has_none_is_given_an_epoch() {
        let told = |byte, line| judged(byte, &cluster(), line).expect_err("refused");
        assert_eq!(told(5, "SET-CONFIG-EPOCH x"), "ERR value is not an integer or out of range");
        assert_eq!(told(5, "SET-CONFIG-EPOCH -1"), "ERR Invalid config epoch specified: -1");
        assert_eq!(told(5, "SET-CONFIG-EPOCH 0"), "+OK");
        assert!(told(1, "SET-CONFIG-EPOCH 4").ends_with("does not know any other node."));
        assert!(judged(5, &cluster(), "SET-CONFIG-EPOCH 4").is_ok());
        let mut topology = cluster();
        let staged = Staged { slots: Vec::new(), config_epoch: ConfigEpoch(4) };
        topology.set(Row::Staged { node: node(5), staged });
        let again = judged(5, &topology, "SET-CONFIG-EPOCH 5");
        assert_eq!(again, Err("ERR Node config epoch is already non-zero".to_owned()));
        assert_eq!(judged(5, &topology, "BUMPEPOCH"), Err("+STILL 4".to_owned()));
        assert!(judged(1, &topology, "BUMPEPOCH").is_ok());
    }
}
