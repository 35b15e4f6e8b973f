//! CLUSTER SET-CONFIG-EPOCH, which sets the config epoch that a node joins with, and CLUSTER BUMPEPOCH, which
//! raises it.

use super::change::{ChangeAction, ChangeRequest};
use crate::control::admin::Done;
use capstan_node_resp::Error;
use capstan_proto::ids::ConfigEpoch;
use capstan_proto::rpc::v1;
use capstan_proto::rpc::v1::asked::Ask;

/// `CLUSTER SET-CONFIG-EPOCH config-epoch`
pub(super) fn set(request: &ChangeRequest<'_>) -> Result<ChangeAction, Error> {
    let epoch = request.args.int(2)?;
    let Ok(epoch) = u64::try_from(epoch) else {
        return Err(Error::err(format!("Invalid config epoch specified: {epoch}")));
    };
    if request.view.nodes().count() > 1 {
        let text = "The user can assign a config epoch only when the node does not know any other node.";
        return Err(Error::err(text));
    }
    if request.view.own_epoch() != ConfigEpoch::default() {
        return Err(Error::err("Node config epoch is already non-zero"));
    }
    Ok(match epoch {
        0 => ChangeAction::Done(Done::Applied),
        _ => ChangeAction::Propose(vec![request.for_this_node(Ask::ConfigEpoch(epoch))]),
    })
}

/// `CLUSTER BUMPEPOCH`
pub(super) fn bump(request: &ChangeRequest<'_>) -> Result<ChangeAction, Error> {
    let leads = request.view.shard().is_some_and(|shard| shard.primary == request.view.me());
    Ok(match leads {
        true => ChangeAction::Propose(vec![request.for_this_node(Ask::BumpEpoch(v1::Nothing {}))]),
        false => ChangeAction::Done(Done::Epoch { epoch: request.view.own_epoch(), raised: false }),
    })
}

#[cfg(test)]
mod tests {
    use super::super::change::tests::validated;
    use capstan_node_engine::view::samples::{cluster, node};
    use capstan_proto::ids::ConfigEpoch;
    use capstan_proto::migration::Staged;
    use capstan_proto::topology::Row;

    #[test]
    fn set_config_epoch_needs_a_lone_node_with_epoch_zero() {
        let told = |byte, line| validated(byte, &cluster(), line).expect_err("refused");
        assert_eq!(told(5, "SET-CONFIG-EPOCH x"), "ERR value is not an integer or out of range");
        assert_eq!(told(5, "SET-CONFIG-EPOCH -1"), "ERR Invalid config epoch specified: -1");
        assert_eq!(told(5, "SET-CONFIG-EPOCH 0"), "+OK");
        assert!(told(1, "SET-CONFIG-EPOCH 4").ends_with("does not know any other node."));
        assert!(validated(5, &cluster(), "SET-CONFIG-EPOCH 4").is_ok());
        let mut topology = cluster();
        let staged = Staged { slots: Vec::new(), config_epoch: ConfigEpoch(4) };
        topology.set(Row::Staged { node: node(5), staged });
        let again = validated(5, &topology, "SET-CONFIG-EPOCH 5");
        assert_eq!(again, Err("ERR Node config epoch is already non-zero".to_owned()));
        assert_eq!(validated(5, &topology, "BUMPEPOCH"), Err("+STILL 4".to_owned()));
        assert!(validated(1, &topology, "BUMPEPOCH").is_ok());
    }
}
