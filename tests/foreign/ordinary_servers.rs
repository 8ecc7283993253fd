//! Vault Agent, nginx, etcd and certbot use certificates with DNS names, IP addresses and wildcards, as in the guides.

use carrack_tests::{apiserver, foreign::Python};

#[test]
#[ignore = "run by .ci/full slow"]
fn vault_agent_etcd_and_certbot_work_as_the_guides_describe() {
    // `programs/acme.rs` shares this directory, so it must pin the same version.
    Python::with("foreign/certbot", "certbot==5.9.0\n").expect("failed to install certbot");

    let programs = [("vault", "vault=1.21.4"), ("etcd", apiserver::ETCD), ("etcdctl", apiserver::ETCD)];
    crate::packaging::run("test_ordinary_servers.py", &["--net"], &programs);
}
