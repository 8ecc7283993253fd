//! Extracts the service from a server name of the form `SERVICE.NAMESPACE.DATACENTER.internal.TRUST_DOMAIN`.

use carrack_authority::{catalog::GATEWAY_SERVICE, spiffe::Name};

use crate::tls::client_hello::ClientHello;

/// Returns the service that a client requests from the wildcard `route`, or `None` if its SNI names no routable service.
///
/// Services, datacenters and trust domains can all contain dots. The route's suffix therefore delimits the datacenter,
/// and the label before it is the namespace.
pub(super) fn requested_service(hello: &ClientHello, route: &str) -> Option<Name> {
    let server_name = hello.server_name.as_deref()?;
    let (service, namespace) = server_name.strip_suffix(route.strip_prefix('*')?)?.rsplit_once('.')?;
    let service = original_spelling(&hello.records, server_name).map_or(service, |name| &name[..service.len()]);

    let namespace = Name::parse_namespace(namespace).ok()?;
    let service = Name::parse("service", service).ok()?.within(&namespace);
    (service.as_str() != GATEWAY_SERVICE).then_some(service)
}

/// Returns the SNI as the client wrote it, unless it spans two records. Service names are case-sensitive, but rustls
/// exposes only the lowercase SNI.
fn original_spelling<'a>(records: &'a [u8], server_name: &str) -> Option<&'a str> {
    // The length prefix has a zero byte, which no name contains, so the search takes linear time.
    let length = u16::try_from(server_name.len()).ok()?.to_be_bytes();
    let mut fields = records.windows(length.len() + server_name.len()).filter_map(|field| field.strip_prefix(&length));

    str::from_utf8(fields.find(|field| field.eq_ignore_ascii_case(server_name.as_bytes()))?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_parsed_from_its_end_and_the_service_keeps_its_case() {
        for (prefix, expected) in [
            ("web.default", Some("web")),
            ("v1.internal.web.shop", Some("shop/v1.internal.web")),
            ("Web.SHOP", Some("shop/Web")),
            ("web", None),
            ("web.team_a", None),
            ("mesh-gateway.default", None),
        ] {
            let name = format!("{prefix}.EU.west.internal.corp.internal");
            let records = [&[22, 0, u8::try_from(name.len()).unwrap()], name.as_bytes(), &[0]].concat();
            let hello = ClientHello {
                server_name: Some(name.to_ascii_lowercase()),
                protocols: Vec::new(),
                records,
                rest: Vec::new(),
            };

            let service = requested_service(&hello, "*.eu.west.internal.corp.internal");
            assert_eq!(service.as_ref().map(Name::as_str), expected, "{name}");
        }
    }
}
