//! The least-privilege Vault policy for carrack's token, and a check for the permissions that the token lacks.

use serde_json::Value;

/// The permissions that carrack needs on one PKI mount.
pub(super) struct RequiredPermissions<'a> {
    pub(super) mount: &'a str,
    /// Whether carrack must generate a root. Adopting an existing root does not need that permission.
    pub(super) makes_root: bool,
    /// Whether carrack must create the mount first.
    pub(super) makes_mount: bool,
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
        if self.makes_root {
            all.push((format!("{mount}/root/generate/internal"), "update", "generates a root"));
        }
        if self.makes_mount {
            all.push((format!("sys/mounts/{mount}"), "update", "mounts the engine"));
        }
        all
    }

    /// Returns the paths to query capabilities for. Wildcards are replaced, because they are only valid in policies.
    pub(super) fn paths(&self) -> Vec<String> {
        self.all().into_iter().map(|(path, ..)| path.replace('+', "default")).collect()
    }

    /// Returns the required permissions that are missing from a `sys/capabilities-self` response.
    pub(super) fn missing(&self, answer: &Value) -> Vec<String> {
        let lacks = |(path, capability, _): &(String, &str, &str)| {
            let granted = answer[path.replace('+', "default")].as_array();
            !granted.is_some_and(|granted| granted.iter().any(|it| it == capability || it == "root"))
        };
        let missing = self.all().into_iter().filter(lacks);
        missing.map(|(path, capability, what)| format!("{capability} {path} (which {what})")).collect()
    }

    /// Returns a Vault policy that grants all required permissions.
    pub(super) fn policy(&self) -> String {
        let rule = |path: &str, capability: &str| format!("path \"{path}\" {{ capabilities = [\"{capability}\"] }}");
        let all = self.all();
        let rules = all.iter().map(|(path, capability, _)| rule(path, capability));
        let own = ["auth/token/lookup-self", "auth/token/renew-self", "sys/capabilities-self"].into_iter();
        let own = own.zip(["read", "update", "update"]).map(|(path, capability)| rule(path, capability));
        rules.chain(own).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_missing_right_is_named_with_what_it_is_for() {
        let needs =
            RequiredPermissions { mount: "connect-root", makes_root: false, makes_mount: false, signs_crl: false };
        let all = json!({
            "connect-root/issuers": ["list"],
            "connect-root/issuer/default/json": ["read"],
            "connect-root/issuer/default/sign-intermediate": ["create", "update"],
            "connect-root/issuer/default/sign-self-issued": ["deny"],
        });
        let missing = needs.missing(&all);
        assert_eq!(missing, ["update connect-root/issuer/+/sign-self-issued (which cross-signs the next root)"]);
        let needs = RequiredPermissions { makes_root: true, makes_mount: true, ..needs };
        assert_eq!(needs.missing(&all)[2], "update sys/mounts/connect-root (which mounts the engine)");
        assert!(needs.policy().contains("path \"sys/mounts/connect-root\" { capabilities = [\"update\"] }\n"));
    }
}
