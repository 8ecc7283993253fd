//! The operator's script for ports: it allows, denies and deletes them, first during the faults and then without any.

use rand::seq::IndexedRandom;
use serde_json::json;
use tokio::time::Instant;

use super::{Outcome, ScriptedOperator};
use crate::{
    coverage::CoveragePoint,
    invariants::authorization::port_denial_holds::{self, NAME},
    world::PRIMARY,
};

const EXACT: &str = "/v1/connect/intentions/exact?force=true&source=api&destination=web";
const PORTS: [u16; 2] = [80, 9090];

impl ScriptedOperator {
    pub(super) async fn run_with_ports(&mut self) -> Outcome {
        self.request(PRIMARY, "PUT", EXACT, Some(json!({ "Action": "allow" }))).await?;

        while Instant::now() < self.formed_at + self.shared.scenario.chaos {
            let port = *PORTS.choose(&mut self.operator.random).expect("there are no ports");
            let action = [Some(true), Some(false), None].choose(&mut self.operator.random).copied().flatten();
            self.set_port(port, action).await?;
        }

        for action in [Some(false), None] {
            for port in PORTS {
                self.set_port(port, action).await?;
            }
        }
        Ok(())
    }

    /// Allows, denies or deletes a port, and waits until every agent enforces the result.
    async fn set_port(&mut self, port: u16, is_allowed: Option<bool>) -> Outcome {
        self.note(format!("sets the intention of port {port} to {is_allowed:?}"));
        let body = is_allowed.map(|is_allowed| json!({ "Action": if is_allowed { "allow" } else { "deny" } }));
        let method = if body.is_some() { "PUT" } else { "DELETE" };

        // The primary refuses the write until it knows that the secondary supports ports.
        let path = format!("{EXACT}:{port}");
        let is_written = if self.shared.scenario.has_older_secondary() {
            self.attempt(PRIMARY, method, &path, body).await?.is_success()
        } else {
            self.request(PRIMARY, method, &path, body).await.map(|_| true)?
        };

        self.record_port(port, is_allowed, is_written);
        self.wait(NAME, port_denial_holds::check).await
    }

    fn record_port(&self, port: u16, is_allowed: Option<bool>, is_written: bool) {
        if !is_written {
            self.shared.mark(CoveragePoint::PortRefusedForOlderDatacenter);
        }

        let model = &mut self.shared.workload_record().ports;
        model.decisions.clear();
        match is_allowed {
            Some(is_allowed) if is_written => drop(model.actions.insert(port, is_allowed)),
            Some(_) => {}
            None => drop(model.actions.remove(&port)),
        }
    }
}
