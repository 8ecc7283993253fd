//! Text that users read or write: redaction, phrases for messages, and the syntax of durations.

pub mod duration;
pub mod error_text;
pub mod pattern_hints;
pub mod redacted;
pub mod stable_text;
