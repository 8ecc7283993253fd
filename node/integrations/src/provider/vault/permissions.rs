//! The least-privilege Vault policy for carrack's token, and a check for the permissions that the token lacks.

use serde_json::Value;

/// The permissions that carrack needs on one PKI mount.
pub(super) struct RequiredPermissions<'a> {
    pub(super) mount: &'a str,
    /// Whether carrack must generate a root. Adopting an existing root does not need that permission.
    pub(super) generates_root: bool,
    /// Whether carrack must create the mount first.
    pub(super) creates_mount: bool,
    /// Whether the root must sign a CRL. A policy without that permission is sufficient until a verifier subscribes.
    pub(super) signs_crl: bool,
}

impl RequiredPermissions<'_> {
    /// Returns each path with its required capability and its purpose.
    fn all(&self) -> Vec<(String, &'static str, &'static str)> {
        let mount = self.mount;
        let mut all = vec![
            (format!("{mount}/issuers"), "list", "lists the mount's issuers to find the roots in the trust bundle"),
            (format!("{mount}/issuer/+/json"), "read", "reads the root's certificate"),
            (format!("{mount}/issuer/+/sign-intermediate"), "update", "signs each server's issuer certificate"),
            (format!("{mount}/issuer/+/sign-self-issued"), "update", "cross-signs the next root"),
        ];

        if self.signs_crl {
            all.push((format!("{mount}/issuer/+/sign-revocation-list"), "update", "signs the root's CRL"));
        }
        if self.generates_root {
            all.push((format!("{mount}/root/generate/internal"), "update", "generates a root"));
        }
        if self.creates_mount {
            all.push((format!("sys/mounts/{mount}"), "update", "mounts the engine"));
        }
        all
    }

    /// Returns the paths to query capabilities for. Wildcards are replaced, because they are only valid in policies.
    pub(super) fn paths(&self) -> Vec<String> {
        self.all().into_iter().map(|(path, ..)| path.replace('+', "default")).collect()
    }

    /// Returns the required permissions that are missing from a `sys/capabilities-self` response.
    pub(super) fn missing(&self, response: &Value) -> Vec<String> {
        let is_missing = |(path, capability, _): &(String, &str, &str)| {
            let granted = response[path.replace('+', "default")].as_array();
            !granted.is_some_and(|granted| granted.iter().any(|grant| grant == capability || grant == "root"))
        };

        let missing = self.all().into_iter().filter(is_missing);
        missing.map(|(path, capability, purpose)| format!("{capability} {path} (which {purpose})")).collect()
    }

    /// Returns a Vault policy that grants all required permissions.
    pub(super) fn policy(&self) -> String {
        let rule = |path: &str, capability: &str| format!("path \"{path}\" {{ capabilities = [\"{capability}\"] }}");
        let all = self.all();
        let rules = all.iter().map(|(path, capability, _)| rule(path, capability));

        let token_rules = ["auth/token/lookup-self", "auth/token/renew-self", "sys/capabilities-self"].into_iter();
        let token_rules =
            token_rules.zip(["read", "update", "update"]).map(|(path, capability)| rule(path, capability));
        rules.chain(token_rules).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_permission_is_reported_with_its_purpose() {
        let required = RequiredPermissions {
            mount: "connect-root",
            generates_root: false,
            creates_mount: false,
            signs_crl: false,
        };
        let capabilities = json!({
            "connect-root/issuers": ["list"],
            "connect-root/issuer/default/json": ["read"],
            "connect-root/issuer/default/sign-intermediate": ["create", "update"],
            "connect-root/issuer/default/sign-self-issued": ["deny"],
        });

        let missing = required.missing(&capabilities);
        assert_eq!(missing, ["update connect-root/issuer/+/sign-self-issued (which cross-signs the next root)"]);

        let required = RequiredPermissions { generates_root: true, creates_mount: true, ..required };
        assert_eq!(required.missing(&capabilities)[2], "update sys/mounts/connect-root (which mounts the engine)");
        assert!(required.policy().contains("path \"sys/mounts/connect-root\" { capabilities = [\"update\"] }\n"));
    }
}
