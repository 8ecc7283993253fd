//! Invariant: the servers store no registration that its token does not permit, even if the agent has not checked it.

use carrack_authority::catalog::Definition;

use crate::{
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::shared::RunContext,
};

const NAME: &str = "registration_is_authorized";

/// The tag of each instance that a workload registers with an insufficient token. The catalog does not record tokens.
pub(crate) const UNAUTHORIZED_TAG: &str = "unauthorized";

pub(crate) struct RegistrationIsAuthorized;

impl Invariant for RegistrationIsAuthorized {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for stored in applied.after.catalog().instances() {
            check_stored(context.shared, &stored.instance.definition);
        }
    }
}

fn check_stored(shared: &RunContext, definition: &Definition) {
    if definition.tags.iter().any(|tag| tag == UNAUTHORIZED_TAG) {
        let Definition { id, service, .. } = definition;
        shared
            .violate(NAME, format!("the catalog has the instance {id} of {service}, which its token does not permit"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, tagged_instance};

    #[test]
    fn detects_an_unauthorized_instance() {
        let fixture = InvariantFixture::new();
        check_stored(&fixture.shared, &tagged_instance("v1").definition);
        fixture.assert_holds();

        check_stored(&fixture.shared, &tagged_instance(UNAUTHORIZED_TAG).definition);
        fixture.assert_violated(NAME);
    }
}
