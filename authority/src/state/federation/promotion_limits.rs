//! Stores which datacenters must not be promoted, and which secondaries have replaced an exposed server CA.

use std::{collections::BTreeSet, sync::Arc};

use super::FederationState;
use crate::{outcome::WatchKey, revocation::exposure::RevokedServer, spiffe::Name, state::ApplyContext};

impl FederationState {
    /// Returns the names of the datacenters whose promotion an operator has forbidden.
    pub fn forbidden_promotions(&self) -> &BTreeSet<Name> {
        &self.forbidden_promotions
    }

    pub(in crate::state) fn set_forbidden_promotions(&mut self, change: &mut ApplyContext, names: BTreeSet<Name>) {
        if *self.forbidden_promotions != names {
            self.forbidden_promotions = Arc::new(names);
            change.touch(WatchKey::Datacenters);
        }
    }

    /// Returns whether the server's datacenter has reported a server CA whose keys the server never had.
    pub(in crate::state) fn has_replaced_server_ca(&self, server: &RevokedServer) -> bool {
        self.replaced_server_cas.contains(server)
    }

    pub(in crate::state) fn set_replaced_server_cas(&mut self, change: &mut ApplyContext, servers: Vec<RevokedServer>) {
        if *self.replaced_server_cas != servers {
            self.replaced_server_cas = Arc::new(servers);
            change.touch(WatchKey::Datacenters);
        }
    }
}
