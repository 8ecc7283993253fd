//! The rules and permissions that a registration must satisfy.

use carrack_authority::{
    access::acl::Authorizer,
    catalog::{GATEWAY_SERVICE, InvalidInstance, may_discover},
};

use super::*;

#[track_caller]
fn assert_invalid(expected: &str, edit: impl FnOnce(&mut Definition)) {
    let mut instance = sidecar("web", 443);
    edit(&mut instance.definition);

    let error = instance.validate().unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn an_error_names_the_invalid_field() {
    assert_invalid("ID must not be empty", |definition| definition.id = "".into());
    assert_invalid("ID is 257 bytes", |definition| definition.id = "x".repeat(257).into());
    assert_invalid("Tags contains a control", |definition| definition.tags = vec!["a\nb".into()]);
    assert_invalid("at most 4096", |definition| definition.tags = vec![String::new(); 512]);
    assert_invalid("Meta must be unique", |definition| definition.meta = vec![("k".into(), "v".into()); 2]);
    assert_invalid("Port", |definition| definition.port = 0);
    assert_invalid("same namespace", |definition| definition.service = service_name("team-a/proxy"));
    assert_invalid("`mesh-gateway`", |definition| definition.kind = InstanceKind::Gateway);
}

#[test]
fn only_a_mesh_instance_needs_a_usable_ip_address() {
    for address in ["web.internal", "0.0.0.0", "::", "::ffff:0.0.0.0", "224.0.0.1", "255.255.255.255", "fe80::1"] {
        assert_invalid("unicast", |definition| definition.address = Some(address.into()));

        let mut instance = plain("web", 0);
        instance.definition.address = Some(address.into());
        assert_eq!(instance.validate(), Ok(()));
    }
}

#[test]
fn one_maintenance_check_is_exempt_from_the_limit() {
    let mut instance = native("web", 443);
    instance.checks = (0..9).map(|number| Check { id: number.to_string(), ..instance.checks[0].clone() }).collect();
    assert_eq!(instance.validate(), Err(InvalidInstance::TooManyChecks { count: 9 }));

    instance.checks[0].kind = CheckKind::Maintenance;
    assert_eq!(instance.validate(), Ok(()));
}

#[test]
fn a_proxy_needs_permission_for_its_destination() {
    let authorizer = Authorizer::new([], [name("web")], []);
    assert_eq!(sidecar("web", 443).definition.check_permission(&authorizer), Ok(()));

    let for_other_service = Definition { service: name("web-sidecar-proxy"), ..sidecar("db", 443).definition };
    assert_eq!(for_other_service.check_permission(&authorizer), Err(&name("db")));
}

#[test]
fn only_gateways_are_discovered_without_permission() {
    assert!(may_discover(&Authorizer::default(), &name(GATEWAY_SERVICE)));
    assert!(!may_discover(&Authorizer::default(), &service_name("team-a/mesh-gateway")));
}
