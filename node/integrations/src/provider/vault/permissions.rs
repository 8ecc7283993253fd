//! What a token needs in Vault: the least policy, and which part of it is missing.

use serde_json::Value;

/// The rights over one PKI mount.
pub(super) struct Needs<'a> {
    pub(super) mount: &'a str,
    /// Whether a root is generated there: a root that exists is taken without this right.
    pub(super) makes_root: bool,
    /// Whether the mount is made first.
    pub(super) makes_mount: bool,
}

impl Needs<'_> {
    /// Each path, with one capability that it needs and what that is for.
    fn all(&self) -> Vec<(String, &'static str, &'static str)> {
        let mount = self.mount;
        let mut all = vec![
            (format!("{mount}/issuers"), "list", "finds a root of the bundle"),
            (format!("{mount}/issuer/+/json"), "read", "reads the root's certificate"),
            (format!("{mount}/issuer/+/sign-intermediate"), "update", "signs the servers' issuers"),
            (format!("{mount}/issuer/+/sign-self-issued"), "update", "signs the bridge to the next root"),
        ];
        if self.makes_root {
            all.push((format!("{mount}/root/generate/internal"), "update", "generates a root"));
        }
        if self.makes_mount {
            all.push((format!("sys/mounts/{mount}"), "update", "mounts the engine"));
        }
        all
    }

    /// The paths to ask for: a wildcard is part of a policy, and no path.
    pub(super) fn paths(&self) -> Vec<String> {
        self.all().into_iter().map(|(path, ..)| path.replace('+', "default")).collect()
    }

    /// What the answer of `sys/capabilities-self` lacks.
    pub(super) fn missing(&self, answer: &Value) -> Vec<String> {
        let lacks = |(path, capability, _): &(String, &str, &str)| {
            let granted = answer[path.replace('+', "default")].as_array();
            !granted.is_some_and(|granted| granted.iter().any(|it| it == capability || it == "root"))
        };
        let missing = self.all().into_iter().filter(lacks);
        missing.map(|(path, capability, what)| format!("{capability} {path} (which {what})")).collect()
    }

    /// The policy that allows all of it.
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
        let needs = Needs { mount: "connect-root", makes_root: false, makes_mount: false };
        let all = json!({
            "connect-root/issuers": ["list"],
            "connect-root/issuer/default/json": ["read"],
            "connect-root/issuer/default/sign-intermediate": ["create", "update"],
            "connect-root/issuer/default/sign-self-issued": ["deny"],
        });
        let missing = needs.missing(&all);
        assert_eq!(
            missing,
            ["update connect-root/issuer/+/sign-self-issued (which signs the bridge to the next root)"]
        );
        let needs = Needs { makes_root: true, makes_mount: true, ..needs };
        assert_eq!(needs.missing(&all)[2], "update sys/mounts/connect-root (which mounts the engine)");
        assert!(needs.policy().contains("path \"sys/mounts/connect-root\" { capabilities = [\"update\"] }\n"));
    }
}
