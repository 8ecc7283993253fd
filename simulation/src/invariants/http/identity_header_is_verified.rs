//! Invariant: an application receives exactly one identity header, which names the verified client.

use hyper::HeaderMap;

use crate::world::shared::RunContext;

const NAME: &str = "identity_header_is_verified";

pub(crate) fn check(shared: &RunContext, client_id: &str, headers: &HeaderMap) {
    let identities = headers.iter().filter(|(name, _)| name.as_str().replace('_', "-") == "x-forwarded-client-cert");
    let values = Vec::from_iter(identities.map(|(_, value)| value));

    if values != [&format!("URI={client_id}")] {
        shared.violate(NAME, format!("the application received the identities {values:?} from {client_id}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_forged_header_with_underscores() {
        let fixture = InvariantFixture::new();
        let mut headers = HeaderMap::new();
        headers.insert("x-forwarded-client-cert", "URI=api".parse().unwrap());
        check(&fixture.shared, "api", &headers);
        fixture.assert_holds();

        headers.insert("x_forwarded_client_cert", "URI=admin".parse().unwrap());
        check(&fixture.shared, "api", &headers);
        fixture.assert_violated(NAME);
    }
}
