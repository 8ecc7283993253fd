//! Metric labels. Each label has a fixed set of values or is bounded by the code that sets it, so clients cannot cause
//! unbounded cardinality.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};

macro_rules! label_values {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($(#[$doc])* $variant,)+
        }

        impl $name {
            /// All values of this label.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Returns the label value.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl EncodeLabelValue for $name {
            fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> std::fmt::Result {
                self.as_str().encode(encoder)
            }
        }
    };
}

label_values!(
    /// A listener of a server.
    Port {
        /// Raft traffic between servers, by default on port 8300.
        Raft = "raft",
        /// gRPC, by default on port 8503.
        Grpc = "grpc",
        /// Traffic between datacenters, by default on port 8302.
        Wan = "wan",
        /// The HTTPS API, by default on port 8501.
        Https = "https",
        /// The plain HTTP API, by default on port 8500.
        Http = "http",
        /// Metrics and health checks.
        Metrics = "metrics",
        /// The endpoint for Linkerd proxies.
        Linkerd = "linkerd",
        /// The endpoint for Istio proxies.
        Istio = "istio",
        /// The SPIFFE bundle endpoint for other trust domains.
        Bundle = "bundle",
    }
);

label_values!(
    /// The outcome of a certificate request.
    IssuanceOutcome {
        /// The issuance was committed to the Raft log, and the certificate was returned.
        Recorded = "recorded",
        /// The request was rejected, either before it was proposed to Raft or when the state machine applied it.
        Rejected = "rejected",
        /// The deadline passed before the outcome was known, and no certificate was returned.
        Unknown = "unknown",
    }
);

label_values!(
    /// The role of a server in Raft.
    RaftRole {
        Leader = "leader",
        Follower = "follower",
        Candidate = "candidate",
        /// A non-voting member that replicates the log.
        Learner = "learner",
    }
);

label_values!(
    /// The kind of a certificate whose expiry is monitored.
    CertificateKind {
        /// A root of the mesh CA.
        Root = "root",
        /// A root of the server CA.
        ServerRoot = "server-root",
        /// A server's issuer, the intermediate CA that signs its leaves.
        Issuer = "issuer",
        /// A server's TLS certificate.
        Server = "server",
        /// The operator's certificate chain in `https.cert_file`.
        Https = "https",
        /// An agent's own certificate.
        Agent = "agent",
        /// The company CA's certificates above a root.
        RootChain = "root-chain",
        /// The roots of a federated trust domain.
        Partner = "partner",
        /// The CA certificates in an auth method's settings.
        AuthMethod = "auth-method",
        /// The stored reviewer token of a Kubernetes auth method.
        ReviewerToken = "reviewer-token",
        /// A TLS certificate file for the connection to the CA provider.
        Provider = "provider",
        /// The CA provider's token, if renewals cannot extend it forever.
        ProviderToken = "provider-token",
    }
);

label_values!(
    /// A bounded queue whose depth is exported.
    Queue {
        /// Jobs waiting for the signing thread pool.
        Signing = "signing",
        /// Raft commands waiting to be batched.
        Proposals = "proposals",
        /// Raft log entries waiting to be written to disk.
        Appends = "appends",
        /// Audit records waiting to be written to disk.
        Audit = "audit",
    }
);

label_values!(
    /// The result of a lookup in the leaf certificate cache.
    LeafRequest {
        /// The request was served from the cache.
        Hit = "hit",
        /// A new certificate had to be issued.
        Miss = "miss",
    }
);

label_values!(
    /// The outcome of renewing a cached certificate.
    RenewalOutcome {
        /// The certificate was renewed.
        Done = "done",
        /// The renewal failed and will be retried.
        Failed = "failed",
    }
);

label_values!(
    /// The outcome of applying a server's changes to a revocation list.
    DeltaOutcome {
        /// The agent rebuilt a CRL, and verified its signature.
        RebuiltCrl = "rebuilt_crl",
        /// The agent rebuilt the list of revoked certificates that `authorize` uses.
        RebuiltRevokedLeaves = "rebuilt_revoked_leaves",
        /// The agent rejected the result, and fell back to complete lists.
        Mismatch = "mismatch",
    }
);

label_values!(
    /// The reason why a certificate was evicted from the leaf cache.
    EvictionReason {
        /// The cache was full.
        Full = "full",
        /// No client has requested the certificate recently.
        Idle = "idle",
        /// The certificate's ACL token no longer has permission to act as the service.
        NotEntitled = "not_entitled",
    }
);

label_values!(
    /// The kind of replicated data that an agent subscribes to.
    TopicKind {
        /// The permissions of an ACL token.
        Token = "token",
        /// The intentions for a destination service.
        Destination = "destination",
        /// The list of revoked certificates.
        Revoked = "revoked",
        /// The mTLS addresses of a service.
        Endpoints = "endpoints",
        /// A prepared query.
        Query = "query",
    }
);

label_values!(
    /// The authorization decision for a connection.
    Verdict {
        Allowed = "allowed",
        Denied = "denied",
    }
);

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct LeafRequestLabels {
    pub(super) result: LeafRequest,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
pub(super) struct ServiceHealthLabels {
    pub(super) service: String,
    pub(super) health: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct FlowLabels {
    /// The client's SPIFFE ID.
    pub(super) source: String,
    /// The destination service.
    pub(super) destination: String,
    pub(super) verdict: Verdict,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct RenewalLabels {
    pub(super) outcome: RenewalOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct DeltaLabels {
    pub(super) outcome: DeltaOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct EvictionLabels {
    pub(super) reason: EvictionReason,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct TopicKindLabels {
    pub(super) kind: TopicKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct DecisionLabels {
    pub(super) verdict: Verdict,
    /// The reason why the connection was allowed or denied, from a fixed set of values.
    pub(super) ground: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct PortLabels {
    pub(super) port: Port,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct PortAndReasonLabels {
    pub(super) port: Port,
    /// The reason code, from a fixed set of values.
    pub(super) reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ReasonLabels {
    /// The reason code, from a fixed set of values.
    pub(super) reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct OutcomeLabels {
    pub(super) outcome: IssuanceOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct RoleLabels {
    pub(super) role: RaftRole,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct QueueLabels {
    pub(super) queue: Queue,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct TableLabels {
    /// The name of a table that is replicated from the primary datacenter.
    pub(super) table: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ProblemLabels {
    pub(super) code: &'static str,
    /// The datacenter of the reporting server, so that one alert covers all of its servers.
    pub(super) datacenter: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct CapacityLabels {
    pub(super) table: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct AuditLabels {
    pub(super) log: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct ServiceLabels {
    pub(super) service: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct WaitLabels {
    pub(super) change: &'static str,
    pub(super) party: &'static str,
    pub(super) harm: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct DatacenterLabels {
    pub(super) datacenter: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct NodeLabels {
    /// The Raft node ID.
    pub(super) node: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(super) struct CertificateLabels {
    pub(super) kind: CertificateKind,
    /// The certificate's key ID, or the node ID for a server certificate.
    pub(super) id: String,
}
