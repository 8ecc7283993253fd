//! Invariant: after the operator removes a disconnected agent, no connected proxy tries that agent's instances, even if
//! they were the last ones of their service.

use crate::{coverage::CoveragePoint, world::shared::RunContext};

pub(crate) const NAME: &str = "removal_withdraws_addresses";

/// Checks the lists of `service`, whose only instance was on `removed_node`.
pub(crate) fn check(shared: &RunContext, removed_node: &str, service: &str) -> Result<(), String> {
    for ((node, upstream), ports) in &shared.workload_record().discovery.lists {
        if node != removed_node && upstream == service && !ports.is_empty() {
            return Err(format!("the proxy on {node} still tries the instance of {service} on the removed agent"));
        }
    }

    shared.mark(CoveragePoint::AddressesWithdrawn);
    Ok(())
}
