//! Invariant: an intention that denies a port denies its client, in this release and in the previous one. A caller that
//! passes no port is denied while any port is denied.

use std::collections::BTreeMap;

use crate::world::shared::RunContext;

pub(crate) const NAME: &str = "port_denial_holds";

/// The ports in the authorization requests. `None` is a caller that passes no port.
pub(crate) const ASKED_PORTS: [Option<u16>; 4] = [Some(80), Some(9090), Some(1), None];

#[derive(Debug, Default)]
pub(crate) struct PortModel {
    /// Whether the intention of each port allows `api`. The intention of the whole service always does.
    pub(crate) actions: BTreeMap<u16, bool>,
    /// Each agent's latest decisions for [`ASKED_PORTS`], by host.
    pub(crate) decisions: BTreeMap<String, Vec<bool>>,
}

impl PortModel {
    fn expected(&self) -> Vec<bool> {
        let allows_every_port = self.actions.values().all(|is_allowed| *is_allowed);
        let allows = |port: Option<u16>| match port {
            Some(port) => self.actions.get(&port).copied().unwrap_or(true),
            None => allows_every_port,
        };
        ASKED_PORTS.map(allows).into()
    }
}

/// Checks that every agent that the servers accept has reached the decisions of the model.
pub(crate) fn check(shared: &RunContext) -> Result<(), String> {
    let model = &shared.workload_record().ports;
    let expected = model.expected();

    for agent in shared.agents.values().filter(|agent| !agent.is_outdated()) {
        let decided = model.decisions.get(&agent.host);
        if decided != Some(&expected) {
            let (host, actions) = (&agent.host, &model.actions);
            return Err(format!(
                "{host} decides {decided:?} for {ASKED_PORTS:?}; expected {expected:?}, given {actions:?}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_without_a_port_is_denied_while_any_port_is() {
        let model = PortModel { actions: BTreeMap::from([(80, true), (9090, false)]), ..PortModel::default() };

        assert_eq!(model.expected(), [true, false, true, false]);
    }
}
