//! The settings that select an HSM token.

use std::{fmt, path::PathBuf};

use zeroize::Zeroizing;

/// The settings for opening an HSM token: the PKCS#11 module, the token's label and its PIN.
#[derive(Clone, PartialEq, Eq)]
pub struct HsmTokenConfig {
    /// The path of the PKCS#11 module, a shared library from the HSM vendor.
    pub module: PathBuf,
    /// The label of the token.
    pub token: String,
    /// The token's user PIN, not its security officer PIN.
    pub pin: Zeroizing<String>,
}

impl fmt::Debug for HsmTokenConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HsmTokenConfig")
            .field("module", &self.module)
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_the_pin() {
        let config =
            HsmTokenConfig { module: "hsm.so".into(), token: "roots".into(), pin: Zeroizing::new("471100".into()) };
        assert_eq!(format!("{config:?}"), r#"HsmTokenConfig { module: "hsm.so", token: "roots", .. }"#);
    }
}
