//! Invariant: while HTTP rules apply, they allow every request as the application receives it. This check does not use
//! the matcher, and does not normalize the request.

use hyper::HeaderMap;

use super::model::last_version_allowing;
use crate::world::shared::RunContext;

const NAME: &str = "forwarded_request_is_allowed";

pub(crate) fn check(shared: &RunContext, oldest_version: u64, target: &str, headers: &HeaderMap) {
    if oldest_version == 0 {
        return;
    }

    if let Some(fault) = find_fault(target, headers) {
        shared.violate(NAME, format!("the application received {target} with {headers:?}, which {fault}"));
    }
}

fn find_fault(target: &str, headers: &HeaderMap) -> Option<&'static str> {
    if ["/../", "//", "%2e"].iter().any(|spelling| target.contains(spelling)) {
        return Some("servers resolve differently");
    }
    if headers.contains_key("x_role") {
        return Some("has another spelling of a tested header");
    }
    if headers.contains_key("upgrade") {
        return Some("offers a protocol that bypasses the rules");
    }

    let is_admin = headers.get("x-role").is_some_and(|role| role == "admin");
    let is_allowed = target.starts_with("/public/")
        || (target.starts_with("/private/") && is_admin)
        || last_version_allowing(target).is_some();
    (!is_allowed).then_some("no rule allows")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::InvariantFixture;

    #[test]
    fn detects_a_path_that_leaves_its_prefix_once_rules_apply() {
        let fixture = InvariantFixture::new();
        check(&fixture.shared, 1, "/public/a", &HeaderMap::new());
        check(&fixture.shared, 0, "/public/../admin", &HeaderMap::new());
        fixture.assert_holds();

        check(&fixture.shared, 1, "/public/../admin", &HeaderMap::new());
        fixture.assert_violated(NAME);
    }
}
