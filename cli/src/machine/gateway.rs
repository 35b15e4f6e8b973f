//! Chooses the gateway ports of a machine, and keeps that choice when the keeper re-executes.
//!
//! The data nodes keep running through a re-execution, with the ports that they were started with. Their own ports
//! would then look taken, so the choice is recorded in the directory.

use super::Machine;
use crate::args::Settings;
use crate::keeper::{GatewayPorts, inherited_variable};
use crate::output::Ended;
use capstan_node::config::{Config, Key};

/// Name of the file that records the gateway port with which the first data node was started, or 0.
const PORT_FILE: &str = "gateway-port";

/// Removes the gateway port from `settings`, and returns it if a flag or a variable has set it.
pub(super) fn take_setting(settings: &mut Settings, config: &Config) -> Option<u16> {
    let row = Key::GatewayPort.row();
    // Kubernetes sets the variable to a `tcp://` URL if a service is named capstan-gateway.
    let is_set = settings.iter().any(|(name, _)| name == row.name)
        || inherited_variable(&row.variable()).is_some_and(|value| !value.starts_with("tcp://"));
    settings.retain(|(name, _)| name != row.name);
    is_set.then(|| config.gateway_port().unwrap_or(0))
}

/// Returns the ports of the running data nodes. If none runs, chooses the ports from `asked` on or the default ones.
pub(super) fn choose(machine: &Machine, asked: Option<u16>) -> Result<GatewayPorts, Ended> {
    let (keeper, servers) = (&machine.keeper, machine.servers());
    let file = keeper.dir.join(PORT_FILE);
    let failed = |why| Ended::refused(format!("{}: {why}", file.display()));
    if keeper.has_running_nodes() {
        let recorded = keeper.env.disk.read(&file).map_err(failed)?;
        return Ok(match recorded.and_then(|text| String::from_utf8_lossy(&text).parse().ok()) {
            Some(first @ 1..) => GatewayPorts::starting_at(machine.layout.port, first),
            Some(0) | None => GatewayPorts::Off("the running data nodes were started without it".to_owned()),
        });
    }
    let pairs = [machine.admin_port, machine.tls_port].into_iter().flatten();
    let reserved = pairs
        .flat_map(|first| [first, first.saturating_add(1)])
        .chain(machine.sentinel_port)
        .chain([machine.args.console.console_port])
        .chain(servers.iter().map(|server| machine.metrics.of(server.port)));
    let ports = GatewayPorts::choose(&servers, &Vec::from_iter(reserved), machine.listen, asked)?;
    keeper.env.disk.replace(&file, ports.first().unwrap_or(0).to_string().as_bytes()).map_err(failed)?;
    Ok(ports)
}
