//! Sign-ins against an in-memory provider.
