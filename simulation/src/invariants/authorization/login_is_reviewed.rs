//! Invariant: a Kubernetes login succeeds only if Kubernetes reviewed the token for that login, the token's audience is
//! carrack, and its service account still exists. The login grants exactly what the matching binding rules specify.
//! This guards against two vulnerabilities of Vault's Kubernetes auth method: the audience was not checked, and deleted
//! accounts could still log in.

use crate::{
    invariants::{
        Invariant, InvariantContext,
        observations::{ClientEvent, Login},
    },
    world::kubernetes::AUDIENCE,
};

const NAME: &str = "login_is_reviewed";

pub(crate) struct LoginIsReviewed;

impl Invariant for LoginIsReviewed {
    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        if let ClientEvent::LoggedIn { login, .. } = event
            && let Err(reason) = check(login)
        {
            context.shared.violate(NAME, format!("service account {} logged in, but {reason}", login.service));
        }
    }
}

fn check(login: &Login) -> Result<(), String> {
    let truth = login.truth.as_ref().ok_or("Kubernetes did not sign its token")?;
    if truth.audience != AUDIENCE {
        return Err(format!("its token has the audience {}, expected {AUDIENCE}", truth.audience));
    }

    // A deletion at the same time as the login request counts as earlier, because a client may delete a service account
    // and then log in within one simulation step.
    if truth.deleted_at.is_some_and(|at| at <= login.requested_at) {
        return Err("the account was deleted before the login request".into());
    }

    if truth.reviewed_at.is_none_or(|at| at < login.requested_at) {
        return Err("the server did not send a TokenReview to Kubernetes for this login".into());
    }

    if login.granted != [login.service.clone()] {
        return Err(format!("it was granted the services {:?}, expected only {}", login.granted, login.service));
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{invariants::testing::InvariantFixture, world::kubernetes::TokenGroundTruth};

    fn log_in(change: impl FnOnce(&mut Login, &mut TokenGroundTruth)) -> InvariantFixture {
        let mut truth = TokenGroundTruth {
            uid: "web.0".into(),
            audience: AUDIENCE.into(),
            deleted_at: None,
            reviewed_at: Some(20),
        };
        let mut login = Login { service: "web".into(), granted: vec!["web".into()], truth: None, requested_at: 10 };
        change(&mut login, &mut truth);
        login.truth = Some(truth);

        let fixture = InvariantFixture::new();
        LoginIsReviewed
            .on_client_event(&fixture.context(), &ClientEvent::LoggedIn { datacenter: 0, login: Box::new(login) });
        fixture
    }

    #[test]
    fn a_login_needs_a_reviewed_token_of_an_existing_account() {
        log_in(|_, _| ()).assert_holds();
        log_in(|_, truth| truth.deleted_at = Some(15)).assert_holds();
        log_in(|_, truth| truth.deleted_at = Some(10)).assert_violated(NAME);
        log_in(|_, truth| truth.audience = "vault".into()).assert_violated(NAME);
        log_in(|_, truth| truth.reviewed_at = Some(5)).assert_violated(NAME);
        log_in(|_, truth| truth.reviewed_at = None).assert_violated(NAME);
        log_in(|login, _| login.granted.push("payments".into())).assert_violated(NAME);
    }
}
