//! Invariant: a Kubernetes login succeeds only if Kubernetes reviewed the token for that login, the token's audience is
//! carrack, and its service account still exists. The login grants exactly what the matching binding rules specify.
//! This guards against two vulnerabilities of Vault's Kubernetes auth method: the audience was not checked, and deleted
//! accounts could still log in.

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{ClientEvent, Login},
};
use crate::world::kubernetes::AUDIENCE;

/// The invariant's name.
const NAME: &str = "login_is_reviewed";

pub(crate) struct LoginIsReviewed;

impl Invariant for LoginIsReviewed {
    fn told(&mut self, scene: &InvariantContext<'_>, told: &ClientEvent) {
        if let ClientEvent::LoggedIn { login, .. } = told
            && let Err(why) = judge(login)
        {
            scene.shared.violate(NAME, format!("the service account {} has logged in, {why}", login.service));
        }
    }
}

fn judge(login: &Login) -> Result<(), String> {
    let truth = login.truth.as_ref().ok_or("with a token that Kubernetes has not signed")?;
    if truth.audience != AUDIENCE {
        return Err(format!("with a token that is for {}", truth.audience));
    }
    // Who deletes an account asks afterwards, perhaps within the same step.
    if truth.deleted_at.is_some_and(|at| at <= login.asked_at) {
        return Err("and had been deleted before".into());
    }
    if truth.reviewed_at.is_none_or(|at| at < login.asked_at) {
        return Err("and nobody has asked Kubernetes".into());
    }
    if login.granted != [login.service.clone()] {
        return Err(format!("and its token is for {}", login.granted.join(", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{invariants::testing::InvariantFixture, world::kubernetes::TokenGroundTruth};

    fn told(change: impl FnOnce(&mut Login, &mut TokenGroundTruth)) -> InvariantFixture {
        let mut truth = TokenGroundTruth {
            uid: "web.0".into(),
            audience: AUDIENCE.into(),
            deleted_at: None,
            reviewed_at: Some(20),
        };
        let mut login = Login { service: "web".into(), granted: vec!["web".into()], truth: None, asked_at: 10 };
        change(&mut login, &mut truth);
        login.truth = Some(truth);
        let trial = InvariantFixture::new();
        LoginIsReviewed.told(&trial.scene(), &ClientEvent::LoggedIn { datacenter: 0, login: Box::new(login) });
        trial
    }

    #[test]
    fn a_login_is_good_while_its_account_stands_and_any_other_is_found() {
        told(|_, _| ()).expect_good();
        told(|_, truth| truth.deleted_at = Some(15)).expect_good();
        told(|_, truth| truth.deleted_at = Some(10)).expect_broken(NAME);
        told(|_, truth| truth.audience = "vault".into()).expect_broken(NAME);
        told(|_, truth| truth.reviewed_at = Some(5)).expect_broken(NAME);
        told(|_, truth| truth.reviewed_at = None).expect_broken(NAME);
        told(|login, _| login.granted.push("payments".into())).expect_broken(NAME);
    }
}
