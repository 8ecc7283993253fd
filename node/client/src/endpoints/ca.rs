//! The routes for roots, rotation, certificates, revocation and trust bundles.

use serde_json::Value;

use super::{BLOCKING, HASH, INDEX, WAIT, flag, number, text};
use crate::{Parameter, acme::*, backup::*, ca::*, endpoint::endpoints, value::Text};

const PEM: Parameter = flag("pem", "Returns only the certificates, in PEM format.");
const ALLOW_POST_QUANTUM: Parameter = flag("allow-post-quantum", "Confirms a rotation to an ML-DSA root.");
pub const AS_ADMINISTRATOR: Parameter = flag(
    "as-administrator",
    "Lists only the request's namespace, and needs `acl:write` there instead of `operator:read`.",
);
const LEAF_FILTERS: [Parameter; 14] = [
    text("service", "The service's name, as `web` or `NAMESPACE/web`."),
    text("namespace", "The service's namespace."),
    text("spiffe-id", "The SPIFFE ID in the certificate."),
    text("node", "The agent or server that holds the certificate."),
    text("accessor", "The token that requested the certificate."),
    text("accessor-prefix", "The first digits of that token's accessor ID."),
    text("issuer", "The issuer's key ID, in lowercase with colons."),
    text("root", "The root's key ID, in lowercase with colons."),
    text("serial", "The serial number."),
    text("serial-prefix", "The first digits of the serial number."),
    text(
        "usage",
        "`in-use` (not superseded, released or revoked), `expiring` (in use, in the last quarter of its lifetime) or \
         `unrenewed` (in use, and requested without an agent).",
    ),
    number("before", "Continues below this `Sequence`."),
    number("limit", "The page size, from 1 to 1000."),
    AS_ADMINISTRATOR,
];

endpoints! {
    tag: "rotation", paths: ROTATION_PATHS;

    /// Returns the trust bundle.
    LIST_ROOTS: GET "/v1/connect/ca/roots" () -> RootsResponse, [PEM, INDEX, WAIT];
    /// Returns the trust bundle from the receiving node's memory.
    LIST_AGENT_ROOTS: GET "/v1/agent/connect/ca/roots" () -> RootsResponse, [PEM, INDEX, HASH, WAIT];
    /// Returns the CA configuration.
    READ_CA_CONFIG: GET "/v1/connect/ca/configuration" () -> CaConfigResponse, BLOCKING;
    /// Replaces the CA configuration, and rotates the root if necessary. Only a plan has a response body.
    WRITE_CA_CONFIG: PUT "/v1/connect/ca/configuration" (CaConfigRequest) -> Option<CaConfigPlan>, [
        flag("plan", "Validates the change without applying it."),
        number("cas", "The write fails unless the configuration has this `ModifyIndex`."),
        ALLOW_POST_QUANTUM,
    ];
    /// Returns the roots, the certificates under each, and the progress of a rotation.
    READ_CA_STATUS: GET "/v1/carrack/ca" () -> CaStatus;
    /// Returns the CA status of the datacenter in `dc`, without sending the token to a secondary.
    READ_REMOTE_CA_STATUS: GET "/v1/carrack/remote/ca" () -> CaStatus;
    /// Describes a root rotation without starting it. If the rotation could not start or would stall, the response is
    /// an error that gives the reason.
    PLAN_ROTATION: GET "/v1/carrack/ca/rotation" () -> RotationPlan, [
        text("key-type", "The key type of the new root."),
        flag("without-cross-signing", "Plans a rotation without cross-signing."),
        flag("skip-partner-wait", "Plans a rotation that does not wait for federated trust domains."),
        flag("allow-self-signed", "Lets a self-signed root replace a Vault intermediate that another CA signed."),
    ];
    /// Starts a root rotation. It does not wait for the rotation to finish. Fails with 409 if another rotation is in
    /// progress.
    START_ROTATION: PUT "/v1/carrack/ca/rotation" (RotationOptions) -> RotationStartResponse, [ALLOW_POST_QUANTUM];
    /// Pauses, resumes or forces a rotation, or skips its wait for federated trust domains.
    CONTROL_ROTATION: PUT "/v1/carrack/ca/rotation/{id}" (RotationControlRequest) -> bool;
    /// Rolls back the rotation in progress, or the most recent one.
    ROLL_BACK_ROTATION: PUT "/v1/carrack/ca/rollback" (RollbackRequest) -> bool;
    /// Sets the period of automatic root rotation.
    SCHEDULE_ROTATION: PUT "/v1/carrack/ca/schedule" (ScheduleRequest) -> bool;
    /// Confirms that the proxies of Linkerd or Istio have restarted with new trust anchors.
    CONFIRM_MESH: PUT "/v1/carrack/ca/mesh-confirmation" (MeshConfirmationRequest) -> MeshConfirmationResponse;
    /// Replaces the root of this datacenter's server CA.
    ROTATE_SERVER_CA: PUT "/v1/carrack/ca/server-ca-rotation" (ServerCaRotationRequest) -> ServerCaRotationResponse;
    /// Returns the pending CSR for a root. Fails with 404 if there is none. Only the primary has one.
    READ_ROOT_CSR: GET "/v1/carrack/ca/root-request" () -> RootCsrResponse;
    /// Generates a root key and its CSR, or returns the pending CSR. Fails with 409 if the pending CSR has another key
    /// type or provider.
    CREATE_ROOT_CSR: PUT "/v1/carrack/ca/root-request" (RootCsrRequest) -> RootCsrResponse;
    /// Discards the pending CSR and its key.
    DISCARD_ROOT_CSR: DELETE "/v1/carrack/ca/root-request" () -> bool;
    /// Imports the certificate for the pending CSR, and rotates to that root.
    IMPORT_ROOT: PUT "/v1/carrack/ca/root-certificate" (RootImportRequest) -> RootImportResponse, [ALLOW_POST_QUANTUM];
    /// Returns the active root with its key, encrypted to the recovery key. Primary only. Fails with 409 if an external
    /// provider holds the key, or if the datacenter was bootstrapped with `--without-recovery`.
    EXPORT_ROOT: GET "/v1/carrack/ca/sealed-root" () -> SealedRoot;
    /// Restores a root key that a promotion or a recovery has lost. Primary only.
    RESTORE_ROOT_KEY: PUT "/v1/carrack/ca/root-key" (RootKeyRequest) -> bool;
    /// Returns the recovery recipients.
    READ_RECOVERY_KEY: GET "/v1/carrack/ca/recovery-key" () -> RecoveryKeyResponse;
    /// Replaces the recovery recipients. Waits up to 20 seconds until no secret is pending.
    REPLACE_RECOVERY_KEY: PUT "/v1/carrack/ca/recovery-key" (RecoveryKeyRequest) -> RecoveryKeyResponse;
}

endpoints! {
    tag: "revocation", paths: REVOCATION_PATHS;

    /// Taints a retired root, so that agents renew the certificates under it immediately.
    TAINT_ROOT: PUT "/v1/carrack/ca/taint" (RetiredRootRequest) -> bool;
    /// Removes a retired root from the trust bundle.
    REVOKE_ROOT: PUT "/v1/carrack/ca/root-revocation" (RetiredRootRequest) -> bool;
    /// Removes all compromised roots that are no longer in use from the trust bundle, or plans a removal.
    REVOKE_ROOTS: PUT "/v1/carrack/ca/root-revocations" (RootRevocationsRequest) -> RootRevocations;
    /// Revokes a compromised server's issuers, and replaces the root that it could use. Idempotent. The root is rotated
    /// without cross-signing, after the server has been removed.
    REVOKE_SERVER: PUT "/v1/carrack/ca/server-revocation" (ServerRevocationRequest) -> ServerRevocationResponse;
    /// Removes a compromised secondary, revokes its issuers, and replaces their roots.
    REVOKE_DATACENTER: PUT "/v1/carrack/ca/datacenter-revocation" (DatacenterRevocationRequest)
        -> DatacenterRevocationResponse;
    /// Stops reporting a removed datacenter, exposed provider credentials, or a warning about a root.
    DISMISS_WARNING: PUT "/v1/carrack/ca/dismissal" (DismissalRequest) -> bool;
    /// Stops awaiting and reporting parties of this datacenter until they reconnect.
    DISMISS_PARTIES: PUT "/v1/carrack/ca/parties/dismiss" (PartyDismissalRequest) -> PartyDismissalResponse;
    /// Records the roots that a program of a service has loaded. The program counts as connected for 15 seconds.
    REPORT_PROGRAM: PUT "/v1/carrack/ca/parties/program/{service}" (ProgramReportRequest) -> bool;
    /// Lists the revoked and the withdrawn issuers.
    LIST_REVOKED_ISSUERS: GET "/v1/carrack/issuer-revocations" () -> Vec<RevokedIssuerEntry>, BLOCKING;
    /// Revokes an issuer of any datacenter. Its leaves are revoked too, and its server generates a new issuer.
    REVOKE_ISSUER: PUT "/v1/carrack/issuer-revocation" (IssuerRevocationRequest) -> bool;
    /// Replaces an issuer whose key is not compromised, has its leaves renewed, and withdraws it once none is in use.
    WITHDRAW_ISSUER: PUT "/v1/carrack/issuer-withdrawal" (IssuerWithdrawalRequest) -> IssuerWithdrawalResponse;
    /// Returns what the withdrawal of an issuer would wait for and cut off. It changes nothing.
    PLAN_ISSUER_WITHDRAWAL: PUT "/v1/carrack/issuer-withdrawal/plan" (IssuerWithdrawalRequest)
        -> IssuerWithdrawalResponse;
    /// Returns the CRLs of all roots and issuers in PEM format. Fails with 503 if the set is incomplete.
    READ_CRLS: GET "/v1/carrack/crl" () -> Text, BLOCKING;
    /// Returns the CRLs that have changed since `index`, for a subscriber.
    READ_CRL_CHANGES: GET "/v1/carrack/crl/changes" () -> CrlChanges, BLOCKING;
    /// Records a verifier of a service as a CRL subscriber, or records its progress. New issuers and roots wait for
    /// every subscriber.
    SUBSCRIBE_TO_CRLS: PUT "/v1/carrack/crl/subscription/{service}" (CrlSubscriptionRequest) -> CrlSubscriptionResponse;
    /// Lists this datacenter's CRL subscribers, 1000 per page.
    LIST_CRL_SUBSCRIBERS: GET "/v1/carrack/crl/subscribers" () -> Vec<CrlSubscriberEntry>,
        [text("after", "Continues after this ID.")];
    /// Removes a CRL subscriber, so that nothing waits for it. A subscriber that is still running registers again.
    REMOVE_CRL_SUBSCRIBER: DELETE "/v1/carrack/crl/subscribers" () -> bool, [text("id", "The subscriber's ID.")];
    /// Reports which CRL subscribers of a datacenter enforce a revocation. The token is not sent to a secondary.
    READ_CRL_ENFORCEMENT: GET "/v1/carrack/crl/enforcement" () -> CrlEnforcement,
        [text("serials", "Up to 64 serial numbers, separated by commas. Default: every entry of the current CRLs.")];
    /// Lists the revoked certificates, 1000 per page.
    LIST_REVOCATIONS: GET "/v1/carrack/revocations" () -> Vec<RevocationEntry>,
        [text("after", "Continues after this serial number."), INDEX, WAIT];
    /// Returns whether a certificate is revoked.
    READ_REVOCATION: GET "/v1/carrack/revocation" () -> RevocationStatus,
        [text("serial", "Required. The serial number."), INDEX, WAIT];
    /// Revokes a certificate in every datacenter. A secondary does not forward the request if it issued the
    /// certificate.
    REVOKE_LEAF: PUT "/v1/carrack/revocation" (LeafRevocationRequest) -> bool;
    /// Revokes the unexpired certificates of an identity or a token in every datacenter. Idempotent, and limited to
    /// 10,000 certificates per request. A secondary revokes its own certificates first.
    REVOKE_LEAVES: PUT "/v1/carrack/revocations" (BulkRevocationRequest) -> LeafRevocations;
}

endpoints! {
    tag: "certificates", paths: CERTIFICATES_PATHS;

    /// Signs a CSR.
    SIGN_CSR: PUT "/v1/carrack/sign" (SignRequest) -> SignedCertificate;
    /// Returns a service's certificate with its private key, to a client on the same host.
    READ_AGENT_LEAF: GET "/v1/agent/connect/ca/leaf/{service}" () -> AgentLeaf, [INDEX, HASH, WAIT];
    /// Lists this datacenter's ACME credentials.
    LIST_ACME_CREDENTIALS: GET "/v1/carrack/acme/credentials" () -> Vec<AcmeCredentialEntry>;
    /// Creates an ACME credential for a service, together with its local token.
    CREATE_ACME_CREDENTIAL: PUT "/v1/carrack/acme/credential" (AcmeCredentialRequest) -> NewAcmeCredential;
    /// Deletes an ACME credential with its token and its accounts. Its certificates stay valid.
    DELETE_ACME_CREDENTIAL: DELETE "/v1/carrack/acme/credential/{id}" () -> bool;
    /// Halts or resumes certificate issuance. A halt in the primary applies to all datacenters, and a halt in a
    /// secondary only to that secondary.
    SET_HALT: PUT "/v1/carrack/halt" (HaltRequest) -> bool;
    /// Lists this datacenter's unexpired certificates, newest first. A certificate is listed only if it matches all
    /// parameters.
    LIST_LEAVES: GET "/v1/carrack/leaves" () -> LeavesResponse, LEAF_FILTERS;
    /// Lists the certificates of the datacenter in `dc`, without sending the token to a secondary. It always needs
    /// `operator:read`.
    LIST_REMOTE_LEAVES: GET "/v1/carrack/remote/leaves" () -> LeavesResponse, LEAF_FILTERS;
    /// Returns a page of the issuance log. With a nonzero `index`, the request blocks only while there is no record
    /// after `after`.
    READ_ISSUANCE_LOG: GET "/v1/carrack/issuance" () -> IssuanceLogPage,
        [number("after", "Continues after this `Sequence`."), number("limit", "The page size, at most 1000."), INDEX, WAIT];
    /// Lists the names of services. For a namespace with DNS suffixes, `acl:read` there suffices.
    LIST_SERVICE_NAMES: GET "/v1/carrack/service-names" () -> Vec<ServiceNamesEntry>, [AS_ADMINISTRATOR, INDEX, WAIT];
    /// Changes the names and the lifetime of a service. Under a namespace's DNS suffixes, `acl:write` there suffices.
    CHANGE_SERVICE_NAMES: PUT "/v1/carrack/service-names" (ServiceNamesRequest) -> ServiceNamesEntry;
    /// Lists the DNS suffixes that are delegated to a namespace.
    READ_DNS_DELEGATION: GET "/v1/carrack/dns-delegation/{name}" () -> DnsDelegation;
    /// Delegates DNS suffixes to a namespace, or withdraws them.
    CHANGE_DNS_DELEGATION: PUT "/v1/carrack/dns-delegation/{name}" (DnsDelegationRequest) -> DnsDelegation;
}

endpoints! {
    tag: "trust", paths: TRUST_PATHS;

    /// Issues a JWT-SVID.
    SIGN_JWT_SVID: PUT "/v1/carrack/jwt-svid" (JwtSvidRequest) -> JwtSvidResponse;
    /// Lists the JWT signing keys.
    LIST_JWT_KEYS: GET "/v1/carrack/jwt-keys" () -> Vec<JwtKeyEntry>, BLOCKING;
    /// Revokes a JWT signing key. The JWT-SVIDs that it signed no longer verify against the trust bundle.
    REVOKE_JWT_KEY: DELETE "/v1/carrack/jwt-keys/{id}" () -> bool;
    /// Returns the OpenID Connect discovery document.
    READ_OPENID_CONFIGURATION: GET "/.well-known/openid-configuration" () -> Value;
    /// Returns the keys that verify JWT-SVIDs, as a JSON Web Key Set.
    READ_JWKS: GET "/.well-known/jwks.json" () -> Value;
    /// Returns the trust bundle in the SPIFFE bundle format. It needs no quorum. The `listen.bundle` listener also
    /// serves this route.
    READ_OWN_BUNDLE: GET "/v1/carrack/bundle" () -> Value;
    /// Lists the federated trust domains.
    LIST_BUNDLES: GET "/v1/carrack/bundles" () -> Vec<FederatedBundleEntry>, BLOCKING;
    /// Sets the bundle or the bundle endpoint of a federated trust domain. The request must have `Bundle`, `URL` or
    /// both. The one that it omits stays unchanged.
    WRITE_BUNDLE: PUT "/v1/carrack/bundles/{trust_domain}" (BundleRequest) -> FederatedBundleEntry;
    /// Stops trusting a federated trust domain.
    DELETE_BUNDLE: DELETE "/v1/carrack/bundles/{trust_domain}" () -> bool;
}
