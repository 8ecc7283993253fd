//! Invariant: an intention that denies a port denies its client in any mix of releases. A current agent decides by port.
//! An older agent denies the whole service while any port is denied, and allows it again afterwards.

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
    fn expected(&self, is_older: bool) -> Vec<bool> {
        let allows_every_port = self.actions.values().all(|is_allowed| *is_allowed);
        let allows = |port: Option<u16>| match port {
            Some(port) if !is_older => self.actions.get(&port).copied().unwrap_or(true),
            _ => allows_every_port,
        };
        ASKED_PORTS.map(allows).into()
    }
}

/// Checks that every agent has reached the decisions of the model.
pub(crate) fn check(shared: &RunContext) -> Result<(), String> {
    let model = &shared.workload_record().ports;

    for agent in shared.agents.values() {
        let expected = model.expected(shared.scenario.is_older_agent(&agent.name));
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
    fn an_older_agent_must_deny_every_port() {
        let model = PortModel { actions: BTreeMap::from([(80, true), (9090, false)]), ..PortModel::default() };

        assert_eq!(model.expected(false), [true, false, true, false]);
        assert_eq!(model.expected(true), [false; 4]);
    }
}
