//! The parts of the command line that `carrack` and `carrack-sidecar` share.
//!
//! Start reading at [`program::run`], which parses the arguments and reports errors. A command sends its requests through
//! [`client::Client`], prints through [`output::Output`], and fails with an [`error::CliError`]. [`agent`], [`proxy`] and
//! [`redirect`] are the commands that an injected pod runs.

pub mod agent;
pub mod client;
pub mod error;
pub mod files;
pub mod login_credential;
pub mod namespace;
pub mod namespace_class;
pub mod output;
pub mod process;
pub mod program;
pub mod proxy;
pub mod redirect;
pub mod settings;
pub mod signals;
pub mod systemd;
pub mod token_text;
pub mod validation;
