//! Wrappers around the `tracing` macros for the crates under `node/`. Operators filter logs by targets such as
//! `carrack::tls::acceptor`. These targets omit the crate name, so filters keep working when a module moves between
//! crates.

/// Logs an optional field without `Some(..)`: `field = value.map(log::display)`.
pub use tracing::field::display;
#[doc(hidden)]
pub use tracing::{Level, event};

pub use crate::{log_debug as debug, log_error as error, log_info as info, log_warn as warn};

/// Maximum length of a log target, twice the longest current module path. A longer target is a compile error.
const TARGET_BYTES_MAX: usize = 128;
/// Maps the start of a module path to the prefix that replaces it in log targets. The first matching row applies.
const TARGET_PREFIXES: [(&str, &str); 16] = [
    ("carrack_agent_api", "carrack::api"),
    ("carrack_http", "carrack::api::http"),
    ("carrack_keys", "carrack::keys"),
    ("carrack_cli", "carrack::cli"),
    ("carrack_api", "carrack::api"),
    ("carrack_startup", "carrack::startup"),
    ("carrack_base", "carrack"),
    ("carrack_integrations", "carrack"),
    ("carrack_agent", "carrack::agent"),
    ("carrack_proxy", "carrack::proxy"),
    ("carrack_server::audit", "carrack::audit"),
    ("carrack_server::backup", "carrack::backup"),
    ("carrack_server::consul", "carrack::consul"),
    ("carrack_server::leader", "carrack::leader"),
    ("carrack_server::service", "carrack::service"),
    ("carrack_server", "carrack::server"),
];

/// The log target of a module. It is built at compile time, because `tracing` requires a constant.
pub struct Target {
    bytes: [u8; TARGET_BYTES_MAX],
    length: usize,
}

impl Target {
    /// Builds the log target for a module path. Fails to compile in a crate that is missing from the prefix table.
    pub const fn for_module(module: &str) -> Self {
        let mut row = 0;
        loop {
            let (module_prefix, target_prefix) = TARGET_PREFIXES[row];
            if let Some((start, rest)) = module.split_at_checked(module_prefix.len())
                && start.eq_ignore_ascii_case(module_prefix)
            {
                return Self { bytes: [0; TARGET_BYTES_MAX], length: 0 }.append(target_prefix).append(rest);
            }
            row += 1;
        }
    }

    pub const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.length).0) {
            Ok(text) => text,
            Err(_) => panic!("a log target is a concatenation of valid UTF-8 strings"),
        }
    }

    const fn append(mut self, text: &str) -> Self {
        let (_, free) = self.bytes.split_at_mut(self.length);
        free.split_at_mut(text.len()).0.copy_from_slice(text.as_bytes());
        self.length += text.len();
        self
    }
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_at {
    ($level:ident, $($line:tt)+) => {{
        const LOG_TARGET: &str = $crate::log::Target::for_module(module_path!()).as_str();
        $crate::log::event!(target: LOG_TARGET, $crate::log::Level::$level, { $($line)+ })
    }};
}

#[macro_export]
macro_rules! log_debug {
    ($($line:tt)+) => { $crate::log_at!(DEBUG, $($line)+) };
}

#[macro_export]
macro_rules! log_info {
    ($($line:tt)+) => { $crate::log_at!(INFO, $($line)+) };
}

#[macro_export]
macro_rules! log_warn {
    ($($line:tt)+) => { $crate::log_at!(WARN, $($line)+) };
}

#[macro_export]
macro_rules! log_error {
    ($($line:tt)+) => { $crate::log_at!(ERROR, $($line)+) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_targets_stay_compatible_with_released_versions() {
        assert_eq!(Target::for_module("carrack_base::tls::acceptor").as_str(), "carrack::tls::acceptor");
        assert_eq!(Target::for_module("carrack_server::leader::rotate").as_str(), "carrack::leader::rotate");
        assert_eq!(Target::for_module("carrack_server::crl::sync").as_str(), "carrack::server::crl::sync");
        assert_eq!(Target::for_module("carrack_agent::leaf_cache").as_str(), "carrack::agent::leaf_cache");
        assert_eq!(Target::for_module("carrack_proxy::gateway").as_str(), "carrack::proxy::gateway");
        assert_eq!(Target::for_module("carrack_http::serve").as_str(), "carrack::api::http::serve");
    }
}
