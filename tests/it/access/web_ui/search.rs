//! The search page, and the filters of the certificates and audit pages.

use std::fs;

use carrack_tests::{
    cluster::Cluster,
    http::{Http, get, put},
    json::text,
    openssl::expect_openssl,
    tokens::team_administrator,
    wait,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{from_own_page, sign_in};

/// Returns a browser that is signed in with the token of an API client.
pub(super) fn browser_for(cluster: &Cluster, client: &Http) -> Http {
    let session = sign_in(cluster.any(), client.token().expect("the client has no token"));
    from_own_page(cluster.any()).with_header("cookie", &session)
}

/// Appends the encoded `pasted` to `address`, and returns the page with its slashes unescaped.
#[track_caller]
pub(super) fn submit(browser: &Http, address: &str, pasted: &str) -> String {
    let encoded = utf8_percent_encode(pasted, NON_ALPHANUMERIC);
    let page = get(browser, &format!("{address}{encoded}"));

    assert_eq!(page.status, 200, "{address}{pasted}: {}", page.body);
    page.body.replace("&#x2f;", "/")
}

pub(super) fn listed_serials(page: &str) -> Vec<&str> {
    page.split("id=\"serial-").skip(1).filter_map(|rest| rest.split('"').next()).collect()
}

pub(super) fn issue(client: &Http, service: &str) -> Value {
    wait::until("a certificate", || client.read(&format!("/v1/agent/connect/ca/leaf/{service}")))
}

#[test]
fn pasted_ids_find_a_certificate_only_for_users_who_may_list_it() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let team = team_administrator(&operator);
    let [operator_browser, team_browser] = [&operator, &team].map(|client| browser_for(&cluster, client));

    let other = issue(&operator, "billing");
    let leaf = issue(&team, "cart?ns=team");
    let serial = text(&leaf["SerialNumber"]);
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, text(&leaf["CertPEM"])).unwrap();
    let print =
        |flags: &[&str]| expect_openssl(&[&["x509", "-noout", "-in", file.path().to_str().unwrap()], flags].concat());

    let serial_forms = [print(&["-serial"]), print(&["-text"]), format!(" \"{}\" ", &serial[..17])];
    for pasted in &serial_forms {
        assert_eq!(
            listed_serials(&submit(&operator_browser, "/ui/certificates?serial=", pasted)),
            [serial],
            "{pasted}"
        );
    }

    let accessor = text(&team.read("/v1/acl/token/self").unwrap()["AccessorID"]).to_uppercase();
    for pasted in serial_forms.iter().chain([&print(&["-ext", "subjectAltName"]), &accessor]) {
        for (browser, address) in [
            (&operator_browser, "/ui/search?q="),
            (&operator_browser, "/ui/certificates?service="),
            (&team_browser, "/ui/search?q="),
        ] {
            assert_eq!(listed_serials(&submit(browser, address, pasted)), [serial], "{address}{pasted}");
        }
    }
    assert!(submit(&team_browser, "/ui/search?q=", &accessor).contains("id=\"tokens\""));

    let foreign = "spiffe://other.example/ns/team/dc/dc1/svc/cart";
    for pasted in [text(&other["SerialNumber"]), text(&other["ServiceURI"]), "default/billing", foreign] {
        assert!(submit(&team_browser, "/ui/search?q=", pasted).contains("Nothing matches"), "{pasted}");
    }

    let key = text(&leaf["PrivateKeyPEM"]);
    let page = submit(&operator_browser, "/ui/search?q=", key);
    assert!(page.contains("looks like a private key") && !page.contains("BEGIN"), "{page}");
}

#[test]
fn partial_names_and_covered_dns_names_find_a_service() {
    let cluster = Cluster::form(1);
    let operator = cluster.client();
    let browser = browser_for(&cluster, &operator);

    for (service, name) in [("checkout", "*.shop.internal"), ("check", "health.internal")] {
        put(&operator, "/v1/carrack/service-names", &json!({ "Service": service, "Add": [name] }));
    }
    let leaf = issue(&operator, "checkout");

    for pasted in ["KOUT", "'Checkout'", "DNS:Pay.shop.internal", "https://pay.shop.internal:8443/", "*.shop.internal"]
    {
        assert!(submit(&browser, "/ui/search?q=", pasted).contains("service=default%2Fcheckout\""), "{pasted}");

        let page = submit(&browser, "/ui/certificates?service=", pasted);
        assert_eq!(listed_serials(&page), [text(&leaf["SerialNumber"])], "{pasted}");
    }

    for (address, pasted, expected) in [
        ("/ui/search?q=", "a.pay.shop.internal", "Nothing matches"),
        ("/ui/certificates?service=", "HECK", "2 matching services"),
        ("/ui/certificates?service=", "check", "No certificate matches"),
        ("/ui/certificates?serial=", "xyz", "serial number is invalid"),
        ("/ui/audit?actor=", "\"token\"", "All records of this actor"),
    ] {
        assert!(submit(&browser, address, pasted).contains(expected), "{address}{pasted}");
    }
}
