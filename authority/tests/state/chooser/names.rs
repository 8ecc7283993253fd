//! The DNS names of services, and leaves with them.

use std::collections::BTreeSet;

use carrack_authority::{Command, State, service_names::NameAssignment, x509::leaf_name::LeafName};

use super::{Chooser, SERVICES};
use crate::world::name;

const NAMES: [&str; 3] = ["web.internal", "db.internal", "web.shop.serviceaccount.identity.linkerd.example.org"];

impl Chooser<'_> {
    fn names(&mut self) -> BTreeSet<LeafName> {
        let count = self.below(3);
        (0..count).map(|_| self.of(&NAMES).parse().unwrap()).collect()
    }

    pub(super) fn service_names(&mut self, state: &State) -> Command {
        let service = name(self.of(&SERVICES));
        let found = state.named_services().for_service(&service).filter(|found| !found.names.is_empty());
        let expected = self.expected(found.map(|found| found.modified));
        NameAssignment { expected, service, names: self.names(), takes_over: self.once_in(3) }.into()
    }

    pub(super) fn named_issuance(&mut self, state: &State) -> Command {
        Command::for_leaf(self.issuance(state), self.names())
    }
}
