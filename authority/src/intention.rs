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
mod precedence;
mod request;
mod source;
mod store;
mod verify;

pub use authorize::{Authorized, Connection, Ground, Known, ShownCertificate, authorize, not_federated};
pub use by_source::IntentionsBySource;
pub use canonical::{Ambiguous, canonical_path};
pub use client::ClientId;
pub use decide::{Decider, Decision, DefaultPolicy, L7Verdict, decide};
pub use draft::{
    ClaimDraft, EntryDraft, HeaderDraft, HttpDraft, JwtDraft, JwtProviderDraft, PermissionDraft, SourceDraft,
};
pub use entry::{Action, DestinationKey, Effect, Intention, IntentionKey, Party};
pub use pattern::Pattern;
pub use permission::Permission;
pub use request::Request;
pub use source::{Account, OWN_FULL_ID, Source};
pub use store::Intentions;
pub use verify::{BadIntention, party_of_path, service_of_path, source_of_path};
