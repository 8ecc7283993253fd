//! Maps `NAME[.NAMESPACE]` in an annotation to the service name that the binding rules assign.

use carrack_authority::{spiffe::Name, x509::dns_name::DNS_LABEL_BYTES_MAX};

use crate::sidecars::NAMESPACE_VARIABLE;

const NAME_PLACEHOLDER: &str = "{name}";
const NAMESPACE_PLACEHOLDER: &str = "{namespace}";
/// Replaces a placeholder whose value is unknown during validation.
const SAMPLE_LABEL: &str = "x";

/// The setting `inject.service_name`.
#[derive(Clone, Debug)]
pub(crate) struct ServiceNameTemplate(String);

/// A valid service name for a container argument. It may refer to the variable with the pod's namespace.
#[derive(Clone, Debug)]
pub(crate) struct ServiceArgument(String);

impl ServiceNameTemplate {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let template = Self(text.into());
        (text.contains(NAME_PLACEHOLDER) && template.resolve(SAMPLE_LABEL).is_some()).then_some(template)
    }

    /// Resolves `NAME[.NAMESPACE]`. If the template has no namespace, dots are part of the name.
    pub(crate) fn resolve(&self, text: &str) -> Option<ServiceArgument> {
        // `db.shop.svc` is a Kubernetes DNS name, and `db.svc.shop.ns` is Consul's labeled form. Either would resolve
        // to a service that does not exist.
        let has_svc_label = text.split('.').skip(1).any(|label| label == "svc");
        if has_svc_label || parse_sni_part(text).is_none() {
            return None;
        }

        let (name, namespace) = match text.rsplit_once('.').filter(|_| self.0.contains(NAMESPACE_PLACEHOLDER)) {
            Some((name, namespace)) => (name, Some(Name::parse_namespace(namespace).ok()?)),
            None => (text, None),
        };
        let namespace = namespace.as_ref().map(Name::as_str);
        Name::parse_service("service", &self.render(name, namespace.unwrap_or(SAMPLE_LABEL))).ok()?;

        let pod_namespace = format!("$({NAMESPACE_VARIABLE})");
        Some(ServiceArgument(self.render(name, namespace.unwrap_or(&pod_namespace))))
    }

    fn render(&self, name: &str, namespace: &str) -> String {
        self.0.replace(NAME_PLACEHOLDER, name).replace(NAMESPACE_PLACEHOLDER, namespace)
    }
}

impl ServiceArgument {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Parses a service or datacenter name. The proxy sends both in SNI, so each must consist of DNS labels.
pub(crate) fn parse_sni_part(text: &str) -> Option<Name> {
    let is_label = |label: &str| (1..=DNS_LABEL_BYTES_MAX).contains(&label.len()) && label.trim_matches('-') == label;
    Name::parse("name", text).ok().filter(|_| text.split('.').all(is_label))
}
