//! Two datacenters in network namespaces, whose services can reach only their own gateways.

use carrack_tests::foreign::Python;

#[test]
#[ignore = "run by .ci/full slow"]
fn services_in_isolated_networks_reach_each_other_through_gateways() {
    Python::with_clients().expect("failed to install Envoy");
    crate::packaging::run("test_gateways.py", &["--net"], &[]);
}
