//! Stops servers and datacenters, which stay down across procedures and return later.

use std::sync::Arc;

use super::ComposedOperator;
use crate::{
    invariants::federation::change_model::Effects,
    world::{datacenter_name, server::Server},
};

/// A stopped server, and what it knew when it stopped.
pub(super) struct AbsentServer {
    pub(super) server: Arc<Server>,
    pub(super) effects: Effects,
    pub(super) epochs: usize,
}

impl ComposedOperator<'_> {
    pub(super) async fn vary_outages(&mut self) {
        for datacenter in self.datacenters() {
            if self.stopped.contains_key(&datacenter) {
                if self.script.chance(2) {
                    self.start_datacenter(datacenter);
                }
            } else if self.script.chance(if datacenter == self.script.primary { 12 } else { 5 }) {
                self.stop_datacenter(datacenter).await;
            }
        }

        if self.absent.is_none() && !self.script.chance(3) {
            self.stop_one_server().await;
        } else if self.script.chance(8) {
            self.start_absent_server();
        }
    }

    pub(super) async fn stop_datacenter(&mut self, datacenter: usize) {
        let servers = self.shared.members(datacenter);
        if servers.is_empty() {
            return;
        }

        self.script.note(format!("stops {}", datacenter_name(datacenter)));
        self.script.stop(&servers).await;
        self.stopped.insert(datacenter, servers);
        self.is_settled = false;
    }

    pub(super) fn start_datacenter(&mut self, datacenter: usize) {
        if let Some(servers) = self.stopped.remove(&datacenter) {
            self.script.note(format!("starts {}", datacenter_name(datacenter)));
            self.script.start(&servers);
        }
    }

    /// Stops one of three running servers.
    pub(super) async fn stop_one_server(&mut self) {
        let Some(datacenter) = self.datacenter_with_three_servers() else { return };
        let servers = self.shared.members(datacenter);
        let Some(server) = self.choose(&servers).filter(|_| servers.len() == 3) else { return };

        let effects = self.read_effects(&server.host, "?stale").await;
        self.script.note(format!("stops {}", server.host));
        self.script.stop(std::slice::from_ref(&server)).await;
        self.absent = Some(AbsentServer { server, effects, epochs: self.history.epochs });
    }

    pub(super) fn start_absent_server(&mut self) {
        let Some(AbsentServer { server, .. }) = self.absent.take() else { return };

        self.script.note(format!("starts {}", server.host));
        match self.stopped.get_mut(&server.datacenter) {
            Some(servers) => servers.push(server),
            None => self.script.start(&[server]),
        }
    }

    /// Returns the servers of a datacenter that have its current data, whether they run or not.
    pub(super) fn servers(&self, datacenter: usize) -> Vec<Arc<Server>> {
        let mut servers = self.shared.members(datacenter);
        servers.extend(self.stopped.get(&datacenter).into_iter().flatten().cloned());

        let absent = self.absent.iter().map(|absent| absent.server.clone());
        servers.extend(absent.filter(|server| server.datacenter == datacenter));
        servers
    }

    pub(super) fn datacenter_with_three_servers(&self) -> Option<usize> {
        self.datacenters().into_iter().find(|datacenter| self.servers(*datacenter).len() == 3)
    }

    /// Stops every server of a datacenter permanently.
    pub(super) async fn destroy(&mut self, datacenter: usize) {
        self.script.stop(&self.shared.members(datacenter)).await;
        self.stopped.remove(&datacenter);
        self.absent.take_if(|absent| absent.server.datacenter == datacenter);
    }
}
