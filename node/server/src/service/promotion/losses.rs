//! Lists the records that a new primary does not receive from the old one.

use carrack_authority::{State, access::login::OIDC, state::JoinerKind};

const PENDING_CSR: &str = "a pending root CSR and its key; create a new one with `carrack ca csr`";
const FEDERATION_TOKENS: &str = "unused federation tokens; create new ones";
const LAST_ROTATION: &str = "the record of the last rotation, which `carrack ca rollback` needs";
const WRITTEN_FORMS: &str = "the formatting details and token secrets that are retained for Terraform, which may plan \
    an update once";

/// Returns what a secondary lacks after a promotion. It cannot know which of these records the lost primary had.
pub fn of_lost_primary() -> Vec<String> {
    let losses = [
        "the private keys of roots and the credentials of CA providers, unless a backup supplies them",
        PENDING_CSR,
        FEDERATION_TOKENS,
        "a rotation in progress, and the warnings about roots in `carrack status`",
        LAST_ROTATION,
        WRITTEN_FORMS,
        "the old primary's auth methods, binding rules, local tokens, ACME credentials, agents and issuance log",
        "the old primary's service instances and prepared queries",
    ];

    losses.into_iter().map(String::from).collect()
}

/// Returns what a switchover from this primary loses.
pub fn of_primary(state: &State, copies_auth_methods: bool) -> Vec<String> {
    let mut losses = Vec::new();

    if state.roots().requested_root().is_some() {
        losses.push(PENDING_CSR.into());
    }
    if state.unused_tokens().any(|token| token.joiner == JoinerKind::Datacenter) {
        losses.push(FEDERATION_TOKENS.into());
    }
    if state.roots().last_rotation().is_some() {
        losses.push(LAST_ROTATION.into());
    }

    let bundle = state.roots().mesh().bundle();
    for provider in state.roots().external_providers() {
        if bundle.iter().all(|root| root.material.provider != provider.id) {
            losses.push(format!(
                "the settings and credentials of the CA provider `{}`, which holds no root",
                provider.id
            ));
        }
    }

    for method in state.access().logins().methods().filter(|method| method.is_global && !copies_auth_methods) {
        let advice = if method.kind == OIDC {
            "copy it to the new primary, so that people can sign in"
        } else {
            "give its workloads a local method first"
        };
        losses.push(format!(
            "the auth method `{}`, which creates global tokens and works only in a primary; {advice}",
            method.name
        ));
    }

    losses.push(WRITTEN_FORMS.into());
    losses
}
