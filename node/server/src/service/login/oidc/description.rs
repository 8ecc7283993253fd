//! Names the person in the description of a sign-in's token, because secondaries replicate nothing else about a login.
//!
//! A caller cannot forge this description. Other logins use another prefix, only a login sets a token's auth method,
//! and [`check_update`] keeps the prefix from being added later.

use std::collections::BTreeMap;

use carrack_authority::{
    State,
    access::{
        acl::Token,
        login::{OIDC, SIGN_IN_DESCRIPTION_PREFIX as PREFIX},
    },
};
use carrack_client::oidc::Person;
use serde_json::json;

use crate::service::ServiceError;

const RESERVED_KEY_PREFIX: &str = "oidc.";
const NAME_KEY: &str = "oidc.name";
const SUBJECT_KEY: &str = "oidc.sub";

/// Maximum size of a request's `Meta` as JSON. It shares the description with two claims.
const META_BYTES_MAX: usize = 128;
/// Maximum size of the name and of the subject, each as a JSON string.
const CLAIM_BYTES_MAX: usize = 160;
const ELLIPSIS: &str = "...";

pub(super) type Meta = BTreeMap<String, String>;

pub(super) fn check_meta(meta: &Meta) -> Result<(), ServiceError> {
    if meta.keys().any(|key| key.to_ascii_lowercase().starts_with(RESERVED_KEY_PREFIX)) {
        return Err(ServiceError::Invalid(format!(
            "the login request's Meta has a key that starts with `{RESERVED_KEY_PREFIX}`, which is reserved for the \
             server; remove it"
        )));
    }

    if json!(meta).to_string().len() > META_BYTES_MAX {
        return Err(ServiceError::Invalid(format!("the login request's Meta has more than {META_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// Builds a token's description. `meta` must have passed [`check_meta`].
pub(super) fn describe(name: &str, subject: &str, mut meta: Meta) -> String {
    meta.insert(NAME_KEY.into(), shorten(name));
    meta.insert(SUBJECT_KEY.into(), shorten(subject));
    format!("{PREFIX}{}", json!(meta))
}

/// Marks a shortened claim, so that it cannot pass for another person's complete one.
fn shorten(claim: &str) -> String {
    let encoded_length = |text: &str| json!(text).to_string().len();
    if encoded_length(claim) <= CLAIM_BYTES_MAX {
        return claim.into();
    }

    let mut start = claim[..claim.floor_char_boundary(CLAIM_BYTES_MAX)].to_owned();
    while encoded_length(&start) + ELLIPSIS.len() > CLAIM_BYTES_MAX {
        start.pop();
    }
    start + ELLIPSIS
}

/// Returns whether a login token has the description of a sign-in.
fn is_from_sign_in(token: &Token) -> bool {
    token.description.starts_with(PREFIX)
}

/// Returns the person whose sign-in created `token`, in this datacenter or in the primary.
pub fn person(token: &Token, state: &State) -> Option<Person> {
    let meta = token.description.strip_prefix(PREFIX)?;

    // A workload's token that is stored or imported from Consul can have any description.
    let method = state.access().logins().method(token.auth_method.as_ref()?);
    if method.is_some_and(|method| method.kind != OIDC && method.owns_token(state.cluster(), token)) {
        return None;
    }

    let mut meta: Meta = serde_json::from_str(meta).ok()?;
    Some(Person { name: meta.remove(NAME_KEY)?, subject: meta.remove(SUBJECT_KEY)? })
}

/// Refuses a new description that would change which person a login token names.
pub fn check_update(former: &Token, description: &str) -> Result<(), ServiceError> {
    let names_person = is_from_sign_in(former) || description.starts_with(PREFIX);
    if former.auth_method.is_none() || !names_person || former.description == description {
        return Ok(());
    }

    Err(ServiceError::Invalid(format!(
        "a Description that starts with `{PREFIX}` identifies a person in the audit log, so only a sign-in can set \
         it; keep the token's current Description"
    )))
}

#[cfg(test)]
mod tests {
    use carrack_authority::{access::acl::policy::DESCRIPTION_BYTES_MAX, spiffe::Name};

    use super::*;

    fn login_token(description: String) -> Token {
        Token { description, auth_method: Name::parse("auth method", "sso").ok(), ..Token::anonymous() }
    }

    #[test]
    fn the_longest_claims_and_meta_fit_in_a_description() {
        let meta = Meta::from([("k".into(), "v".repeat(META_BYTES_MAX - 8))]);
        check_meta(&meta).unwrap();

        for claim in ["a", "\"", "\u{1}", "\u{e9}"].map(|character| character.repeat(300)) {
            assert!(describe(&claim, &claim, meta.clone()).len() <= DESCRIPTION_BYTES_MAX);
        }
    }

    #[test]
    fn a_replicated_token_names_its_person_only_if_a_sign_in_created_it() {
        let state = State::default();
        let token = login_token(describe("ada", "7", Meta::new()));
        assert_eq!(person(&token, &state), Some(Person { name: "ada".into(), subject: "7".into() }));

        let workload = login_token(token.description.replace("OIDC ", ""));
        assert_eq!(person(&workload, &state), None);
        assert_eq!(person(&Token { auth_method: None, ..token }, &state), None);
    }

    #[test]
    fn an_update_cannot_add_change_or_remove_the_person() {
        let token = login_token(describe("ada", "7", Meta::new()));
        let workload = login_token("token created via login".into());

        assert!(check_update(&token, &token.description).is_ok());
        assert!(check_update(&workload, "a note").is_ok());

        assert!(check_update(&workload, &token.description).is_err());
        assert!(check_update(&token, &describe("bob", "7", Meta::new())).is_err());
        assert!(check_update(&token, "a note").is_err());
    }
}
