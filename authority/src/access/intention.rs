//! Intentions, which define which service may connect to which, with Consul's semantics. Each stored intention covers
//! one source and one destination, so writing one does not affect the others. [`decide`] evaluates them.

mod authorize;
pub mod bounds;
mod by_source;
mod canonical;
pub mod claims;
mod client;
mod decide;
mod draft;
mod entry;
mod interpretations;
mod pattern;
pub mod permission;
mod port;
mod precedence;
mod request;
mod request_rules;
mod source;
mod store;
mod verify;

pub use authorize::{
    AuthorizationContext, AuthorizationResult, Connection, DecisionBasis, PresentedCertificate, authorize,
    not_federated,
};
pub use by_source::IntentionsBySource;
pub use canonical::{AmbiguousRequest, canonical_path};
pub use client::ClientId;
pub use decide::{Decider, Decision, DefaultPolicy, L7Verdict, decide};
pub use draft::{
    ClaimDraft, EntryDraft, HeaderDraft, HttpDraft, JwtDraft, JwtProviderDraft, PermissionDraft, SourceDraft,
};
pub use entry::{Action, DestinationKey, Effect, Intention, IntentionKey, Party};
pub use interpretations::normalize_path;
pub use pattern::{Pattern, PatternError};
pub use permission::Permission;
pub use port::{ServicePort, Target};
pub use request::Request;
pub use request_rules::{RequestDenial, RequestRules};
pub use source::{OWN_FULL_ID, ServiceAccountId, Source};
pub use store::Intentions;
pub use verify::{BadIntention, parse_destination_param, parse_service_param, parse_source_param};
