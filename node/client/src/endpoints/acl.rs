//! The routes for access control, logins, and the Vault-compatible API.

use std::collections::BTreeMap;

use super::{BLOCKING, INDEX, WAIT, flag, number, text};
use crate::{
    Parameter,
    acl::*,
    cluster::{EmptyRequest, JoinToken},
    endpoint::endpoints,
    oidc::*,
    value::Text,
    vault::*,
};

pub const EXPECTED_HASH: Parameter = text("expected-hash", "Fail with 409 unless the object still has this `Hash`.");

endpoints! {
    tag: "access", paths: ACCESS_PATHS;

    /// Creates the first management token.
    BOOTSTRAP_ACL: PUT "/v1/acl/bootstrap" (BootstrapRequest) -> TokenEntry;
    /// Lists tokens.
    LIST_TOKENS: GET "/v1/acl/tokens" () -> Vec<TokenEntry>, [
        text("policy", "The ID of a linked policy."),
        text("role", "The ID of a linked role."),
        text("servicename", "The name of a service identity."),
        text("authmethod", "The auth method that created the token."),
        INDEX,
        WAIT,
    ];
    /// Creates a token, and returns it with its secret.
    CREATE_TOKEN: PUT "/v1/acl/token" (TokenRequest) -> TokenEntry;
    /// Returns the caller's token.
    READ_OWN_TOKEN: GET "/v1/acl/token/self" () -> TokenEntry, BLOCKING;
    /// Returns a token.
    READ_TOKEN: GET "/v1/acl/token/{accessor}" () -> TokenDetails,
        [flag("expanded", "Includes the token's policies and roles."), INDEX, WAIT];
    /// Replaces a token's description, links and identities.
    UPDATE_TOKEN: PUT "/v1/acl/token/{accessor}" (TokenRequest) -> TokenEntry, [EXPECTED_HASH];
    /// Deletes a token.
    DELETE_TOKEN: DELETE "/v1/acl/token/{accessor}" () -> bool;
    /// Creates a token with the permissions of another.
    CLONE_TOKEN: PUT "/v1/acl/token/{accessor}/clone" (CloneTokenRequest) -> TokenEntry;
    /// Sets the creator of a token or an ACME credential to the caller's person.
    TAKE_OVER_TOKEN: PUT "/v1/carrack/acl/token/{accessor}/take-over" (EmptyRequest) -> TokenEntry;
    /// Finds people, and their credentials in this datacenter.
    SEARCH_PEOPLE: GET "/v1/carrack/acl/people" () -> PeopleSearch, [
        text("name", "Any name that the person has used, the `sub` claim, or the person's ID."),
        flag("summary", "Only counts the credentials."),
    ];
    /// Deletes a person's credentials in every datacenter, and revokes their certificates.
    OFFBOARD: PUT "/v1/carrack/acl/offboarding" (OffboardingRequest) -> Offboarding;
    /// Returns whether token secrets are stored.
    READ_TOKEN_SECRETS: GET "/v1/carrack/acl/token-secrets" () -> TokenSecretsSetting;
    /// Sets whether token secrets are stored.
    WRITE_TOKEN_SECRETS: PUT "/v1/carrack/acl/token-secrets" (TokenSecretsSetting) -> TokenSecretsSetting;
    /// Checks up to 64 permissions of the caller.
    CHECK_PERMISSIONS: POST "/v1/acl/authorize" (Vec<PermissionCheck>) -> Vec<PermissionCheckResult>;
    /// Checks permissions, under the path that Consul's web UI uses.
    CHECK_PERMISSIONS_INTERNAL: POST "/v1/internal/acl/authorize" (Vec<PermissionCheck>) -> Vec<PermissionCheckResult>;
    /// Returns how far a secondary has replicated the primary's ACL objects.
    READ_ACL_REPLICATION: GET "/v1/acl/replication" () -> AclReplicationStatus;

    /// Lists policies, without their rules.
    LIST_POLICIES: GET "/v1/acl/policies" () -> Vec<PolicyEntry>, BLOCKING;
    /// Creates a policy.
    CREATE_POLICY: PUT "/v1/acl/policy" (PolicyRequest) -> PolicyEntry;
    /// Returns a policy.
    READ_POLICY: GET "/v1/acl/policy/{id}" () -> PolicyEntry, BLOCKING;
    /// Replaces a policy.
    UPDATE_POLICY: PUT "/v1/acl/policy/{id}" (PolicyRequest) -> PolicyEntry;
    /// Deletes a policy.
    DELETE_POLICY: DELETE "/v1/acl/policy/{id}" () -> bool;
    /// Returns a policy by its name.
    READ_POLICY_BY_NAME: GET "/v1/acl/policy/name/{name}" () -> PolicyEntry, BLOCKING;
    /// Returns the built-in read-only policy.
    READ_GLOBAL_READ_ONLY: GET "/v1/acl/policy/name/builtin/global-read-only" () -> PolicyEntry, BLOCKING;
    /// Lists the policy templates.
    LIST_TEMPLATES: GET "/v1/acl/templated-policies" () -> BTreeMap<String, PolicyTemplate>;
    /// Returns a policy template.
    READ_TEMPLATE: GET "/v1/acl/templated-policy/name/{name}" () -> PolicyTemplate;
    /// Returns a policy template, for clients that do not escape the slash in its name.
    READ_BUILTIN_TEMPLATE: GET "/v1/acl/templated-policy/name/builtin/{name}" () -> PolicyTemplate;
    /// Returns the policy that a template produces.
    PREVIEW_TEMPLATE: POST "/v1/acl/templated-policy/preview/{name}" (TemplateVariables) -> PolicyEntry;
    /// Previews a template, for clients that do not escape the slash in its name.
    PREVIEW_BUILTIN_TEMPLATE: POST "/v1/acl/templated-policy/preview/builtin/{name}" (TemplateVariables) -> PolicyEntry;

    /// Lists roles.
    LIST_ROLES: GET "/v1/acl/roles" () -> Vec<RoleEntry>, [text("policy", "The ID of a linked policy."), INDEX, WAIT];
    /// Creates a role.
    CREATE_ROLE: PUT "/v1/acl/role" (RoleRequest) -> RoleEntry;
    /// Returns a role.
    READ_ROLE: GET "/v1/acl/role/{id}" () -> RoleEntry, BLOCKING;
    /// Replaces a role.
    UPDATE_ROLE: PUT "/v1/acl/role/{id}" (RoleRequest) -> RoleEntry, [EXPECTED_HASH];
    /// Deletes a role.
    DELETE_ROLE: DELETE "/v1/acl/role/{id}" () -> bool;
    /// Returns a role by its name.
    READ_ROLE_BY_NAME: GET "/v1/acl/role/name/{name}" () -> RoleEntry, BLOCKING;

    /// Lists the namespaces that the caller may read.
    LIST_NAMESPACES: GET "/v1/namespaces" () -> Vec<NamespaceEntry>, BLOCKING;
    /// Creates a namespace.
    CREATE_NAMESPACE: PUT "/v1/namespace" (NamespaceRequest) -> NamespaceEntry;
    /// Returns a namespace.
    READ_NAMESPACE: GET "/v1/namespace/{name}" () -> NamespaceEntry, BLOCKING;
    /// Replaces a namespace's description, metadata and ACL defaults.
    UPDATE_NAMESPACE: PUT "/v1/namespace/{name}" (NamespaceRequest) -> NamespaceEntry;
    /// Deletes a namespace with all its contents.
    DELETE_NAMESPACE: DELETE "/v1/namespace/{name}" () -> bool;
    /// Counts a namespace's objects, and reports the progress of its deletion.
    READ_NAMESPACE_CONTENTS: GET "/v1/carrack/namespace/{name}" () -> NamespaceContents, BLOCKING;
}

endpoints! {
    tag: "logins", paths: LOGINS_PATHS;

    /// Exchanges a platform credential for a token.
    LOG_IN: POST "/v1/acl/login" (LoginRequest) -> TokenEntry;
    /// Deletes the caller's login token. A secondary forwards the request only for a person's global token.
    LOG_OUT: POST "/v1/acl/logout" (EmptyRequest) -> bool;
    /// Exchanges a platform credential for an agent's join token. The token is valid for 10 minutes. The auth method's
    /// binding rules must grant exactly one node identity.
    LOG_IN_AGENT: POST "/v1/carrack/agent-login" (LoginRequest) -> JoinToken;
    /// Exchanges a pod's service account token for the join token of a restricted agent named `pod-UID`. The pod must
    /// be in `inject.namespaces`, and `inject.auth_method` must grant it a service identity.
    LOG_IN_POD_AGENT: POST "/v1/carrack/pod-agent-login" (LoginRequest) -> JoinToken;
    /// Lists the auth methods with which a person can sign in.
    LIST_OIDC_METHODS: GET "/v1/carrack/oidc/methods" () -> OidcMethods;
    /// Starts a sign-in at an OpenID provider. `ns` chooses the token's namespace.
    OIDC_AUTH_URL: POST "/v1/acl/oidc/auth-url" (AuthUrlRequest) -> AuthUrl;
    /// Exchanges the code in the provider's redirect for a token. Any server of the datacenter can finish a sign-in.
    OIDC_CALLBACK: POST "/v1/acl/oidc/callback" (CallbackRequest) -> SignInToken;
    /// Starts a sign-in with the device flow. `ns` chooses the token's namespace.
    START_OIDC_DEVICE: POST "/v1/carrack/oidc/device" (DeviceRequest) -> DeviceAuthorization;
    /// Returns the token of a device flow, or status 202 until the person has approved it.
    POLL_OIDC_DEVICE: POST "/v1/carrack/oidc/device/token" (DevicePollRequest) -> DevicePoll;
    /// Lists auth methods, without their settings.
    LIST_AUTH_METHODS: GET "/v1/acl/auth-methods" () -> Vec<MethodEntry>, BLOCKING;
    /// Creates or replaces an auth method.
    WRITE_AUTH_METHOD: PUT "/v1/acl/auth-method" (AuthMethodRequest) -> MethodEntry;
    /// Returns an auth method.
    READ_AUTH_METHOD: GET "/v1/acl/auth-method/{name}" () -> MethodEntry, BLOCKING;
    /// Replaces an existing auth method.
    UPDATE_AUTH_METHOD: PUT "/v1/acl/auth-method/{name}" (AuthMethodRequest) -> MethodEntry;
    /// Deletes an auth method, with its binding rules and tokens.
    DELETE_AUTH_METHOD: DELETE "/v1/acl/auth-method/{name}" () -> bool;
    /// Lists binding rules.
    LIST_BINDING_RULES: GET "/v1/acl/binding-rules" () -> Vec<RuleEntry>,
        [text("authmethod", "The rule's auth method."), INDEX, WAIT];
    /// Creates a binding rule.
    CREATE_BINDING_RULE: PUT "/v1/acl/binding-rule" (BindingRuleRequest) -> RuleEntry;
    /// Returns a binding rule.
    READ_BINDING_RULE: GET "/v1/acl/binding-rule/{id}" () -> RuleEntry, BLOCKING;
    /// Replaces a binding rule.
    UPDATE_BINDING_RULE: PUT "/v1/acl/binding-rule/{id}" (BindingRuleRequest) -> RuleEntry;
    /// Deletes a binding rule.
    DELETE_BINDING_RULE: DELETE "/v1/acl/binding-rule/{id}" () -> bool;
    /// Reports what each binding rule would grant to a login. The request must have `AuthMethod`, and exactly one of
    /// `BearerToken` and `Attributes`.
    TEST_BINDING_RULES: POST "/v1/carrack/acl/binding-test" (BindingTestRequest) -> BindingTest;
    /// Lists the login tokens that are extended regardless of the binding rules.
    LIST_UNCHECKED_LOGINS: GET "/v1/carrack/acl/unchecked-logins/{name}" () -> UncheckedLogins, BLOCKING;
}

endpoints! {
    tag: "vault", paths: VAULT_PATHS;

    /// Reports whether the server can issue certificates, with Vault's status codes.
    VAULT_HEALTH: GET "/v1/sys/health" () -> VaultHealth, [
        flag("standbyok", "A follower responds like the leader."),
        number("activecode", "The leader's status code, instead of 200."),
        number("standbycode", "A follower's status code, instead of 429."),
        number("sealedcode", "The status code of a server that cannot issue, instead of 503."),
        number("uninitcode", "The status code of a datacenter without a CA, instead of 501."),
    ];
    /// Logs in with an auth method, in Vault's format.
    VAULT_LOG_IN: POST "/v1/auth/{name}/login" (VaultLoginRequest) -> VaultResponse<(), VaultAuth>;
    /// Describes the caller's token, in Vault's format.
    VAULT_LOOK_UP_TOKEN: GET "/v1/auth/token/lookup-self" () -> VaultResponse<VaultTokenLookup, ()>;
    /// Deletes the caller's login token, and returns 204.
    VAULT_REVOKE_TOKEN: POST "/v1/auth/token/revoke-self" (EmptyRequest) -> ();
    /// Signs a CSR for a service, in Vault's format. The mount can have any name.
    VAULT_SIGN: POST "/v1/{mount}/sign/{service}" (VaultSignRequest) -> VaultResponse<VaultSignResponse, ()>;
    /// Generates a P-256 key and issues its certificate for a service, in Vault's format. The request has no `csr`.
    VAULT_ISSUE: POST "/v1/{mount}/issue/{service}" (VaultSignRequest) -> VaultResponse<VaultSignResponse, ()>;
    /// Returns the trust bundle as PEM.
    VAULT_READ_CA_PEM: GET "/v1/{mount}/ca/pem" () -> Text;
    /// Returns the trust bundle as PEM, like `ca/pem`.
    VAULT_READ_CA_CHAIN: GET "/v1/{mount}/ca_chain" () -> Text;
    /// Returns the trust bundle in Vault's JSON format, for templates.
    VAULT_READ_CA: GET "/v1/{mount}/cert/ca" () -> VaultResponse<VaultCertificate, ()>;
}
