//! Imports ACL tokens with their accessor IDs and secrets.

use carrack_authority::{
    access::{
        acl::{
            AccessorId, Token,
            annotations::{AclObject, AclObjectId, AnnotatedObject, Annotations},
        },
        import::{ImportKey, ImportStatus},
    },
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::keys::token_secrets::TokenCipher;
use serde_json::Value;

use super::{
    acl::id,
    planner::{Planner, Refusal, TOKEN, is_default, remove, request},
};
use crate::{
    consul::{list, text},
    service::{
        ServiceError,
        acl::tokens::{TokenDraft, encrypt},
    },
};

impl Planner<'_> {
    pub(super) fn tokens(&mut self) -> Result<(), ServiceError> {
        let cipher = self.keys.cipher(self.current)?;
        let is_primary = self.current.cluster().primary().is_none();
        let tokens = self.export.tokens.iter().filter(|token| is_primary || token["Local"] == true);

        let logins = tokens
            .clone()
            .filter(|token| !text(token, "AuthMethod").is_empty() && token["ExpirationTime"].is_null())
            .count();
        if logins > 0 {
            let reason = "they never expire in Consul, but in carrack they expire unless they renew a certificate or are imported again";
            self.lose("login tokens", &format!("({logins})"), reason);
        }
        if cipher.is_none() {
            self.warn(
                "carrack stores only hashes of token secrets, so Terraform's consul_acl_token_secret_id will return \
                 an empty string; to store the secrets, run `carrack acl token-secrets enable` and import again",
            );
        }

        self.each(TOKEN, tokens, |planner, token| planner.token(token, cipher.as_ref()));
        Ok(())
    }

    fn token(&mut self, mut object: Value, cipher: Option<&TokenCipher>) -> Result<(), Refusal> {
        let accessor = AccessorId(id(&object, "AccessorID")?);
        let key = ImportKey::Acl(AclObjectId::Token(accessor));
        if self.state.access().import_status(&key) == Some(ImportStatus::Revoked) {
            self.kept.insert(key);
            return Err(Refusal::Skip("it was deleted in carrack after an earlier import".into()));
        }

        let is_legacy_management = remove(&mut object, "Type").is_some_and(|kind| kind == "management")
            && list(&object, "Policies").is_empty();
        if is_legacy_management || !text(&object, "Rules").is_empty() {
            return Err(Refusal::Skip(
                "it is a legacy token; convert it with `consul acl token update -upgrade-legacy`".into(),
            ));
        }

        self.convert_links(&mut object, "Policies")?;
        self.convert_links(&mut object, "Roles")?;
        self.convert_templates(TOKEN, &mut object);

        let secret = id(&object, "SecretID");
        if accessor == AccessorId::ANONYMOUS {
            remove(&mut object, "SecretID");
            let draft = TokenDraft::new(request(&object)?)?;
            let form = draft.form.clone();
            return self
                .put_acl(AclObject::Token(draft.into_updated(&self.state, &Token::anonymous())?).annotated(form));
        }

        let secret = secret?;
        let method = self.login_method(&object)?;
        remove(&mut object, "AuthMethod");
        let draft = TokenDraft::new(request(&object)?)?;
        let form = draft.form.clone();
        let namespace = draft.namespace.clone().unwrap_or_else(Name::default_namespace);

        // The minimum TTL of a new token does not apply. The API and snapshots give times with different precision.
        let mut token = draft.into_new(&self.state, &namespace, accessor.0, &secret, Timestamp::EPOCH)?;
        token.expires_at = token
            .expires_at
            .map(Timestamp::floor_to_second)
            .or_else(|| Some(self.login_expiry(accessor, method.as_ref()?)));
        token.auth_method = method;

        let secret = encrypt(self.context, cipher, accessor, &secret)?;
        self.put_acl(AnnotatedObject { object: AclObject::Token(token), annotations: Annotations { form, secret } })
    }

    fn login_method(&self, token: &Value) -> Result<Option<Name>, Refusal> {
        if text(token, "AuthMethod").is_empty() {
            return Ok(None);
        }
        self.imported_method(token, is_default(token, "AuthMethodNamespace")).map(Some)
    }

    /// Returns the expiry that a new login would get. A stored expiry is kept while more than half of the TTL remains.
    fn login_expiry(&self, accessor: AccessorId, method: &Name) -> Timestamp {
        let state = &self.state;
        let now = self.context.replica.cluster_time();
        let ttl = state
            .access()
            .logins()
            .method(method)
            .and_then(|method| method.max_token_ttl)
            .unwrap_or(state.roots().default_leaf_ttl());

        let stored = state.access().acl().token(accessor, now).and_then(|token| token.expires_at);
        stored.filter(|expiry| expiry.since(now) > ttl / 2).unwrap_or(now.plus(ttl))
    }
}
