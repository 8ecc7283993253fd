//! The page to which a user returns after signing in.
//!
//! A form that arrives without a session is never sent to the API. It becomes the address of its confirmation, which
//! the user has to confirm again.

use axum::http::Method;

use super::{FORM, HOME};
use crate::{
    LINK_PATH,
    actions::{self, resume},
    browser::{BrowserRequest, Fields, parse, url},
    views::search::{pasted_secret_kind, term::SearchTerm},
};

/// The address passes through a cookie and through redirects, and proxies limit a response's headers to 4 KiB.
const ADDRESS_BYTES_MAX: usize = 1024;
/// An action whose address is too long keeps only the fields up to this size.
const KEPT_FIELD_BYTES_MAX: usize = 128;

/// The address of a page of this web UI.
pub(crate) struct NextPage(String);

impl NextPage {
    /// Returns the home page for any address that is unsafe to open.
    pub(super) fn parse(address: &str) -> Self {
        let (path, query) = address.split_once('?').unwrap_or((address, ""));
        if !is_page(path) || !query.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Self(HOME.into());
        }

        if address.len() <= ADDRESS_BYTES_MAX {
            Self(address.into())
        } else if path.starts_with(actions::PATH_PREFIX) {
            Self::for_incomplete_action(path, parse(query.as_bytes()))
        } else {
            Self(HOME.into())
        }
    }

    /// Returns the requested page, or the confirmation of a submitted action.
    pub(crate) fn for_request(request: &BrowserRequest) -> Self {
        if request.method() == Method::GET {
            // A pasted secret must not travel on through links, redirects and cookies.
            let is_secret = |value: &String| pasted_secret_kind(&SearchTerm::parse(value)).is_some();
            let has_secret = request.fields.values().any(is_secret);
            return Self::parse(if has_secret { request.path() } else { request.target() });
        }

        if request.is_action() { Self::for_form(request, true) } else { Self(HOME.into()) }
    }

    /// Returns the confirmation of the action in a request. `is_interrupted` makes it report the dropped action.
    pub(crate) fn for_form(request: &BrowserRequest, is_interrupted: bool) -> Self {
        let mut fields = request.fields.clone();
        fields.retain(|name, _| !["csrf", "review", resume::INTERRUPTED].contains(&name.as_str()));
        if is_interrupted {
            fields.insert(resume::INTERRUPTED.into(), "true".into());
        }

        Self::parse(&address(request.path(), &fields))
    }

    fn for_incomplete_action(path: &str, mut fields: Fields) -> Self {
        fields.retain(|_, value| value.len() <= KEPT_FIELD_BYTES_MAX);
        fields.insert(resume::INCOMPLETE.into(), "true".into());
        if address(path, &fields).len() > ADDRESS_BYTES_MAX {
            fields.retain(|name, _| [resume::INCOMPLETE, resume::INTERRUPTED].contains(&name.as_str()));
        }

        let shortened = address(path, &fields);
        Self(if shortened.len() <= ADDRESS_BYTES_MAX { shortened } else { HOME.into() })
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the value of the parameter `next`, which is omitted for the home page.
    pub(super) fn as_parameter(&self) -> &str {
        if self.0 == HOME { "" } else { &self.0 }
    }

    /// Returns a field of the address, or an empty string if it is missing.
    pub(super) fn field(&self, name: &str) -> String {
        let (_, query) = self.0.split_once('?').unwrap_or_default();
        parse(query.as_bytes()).remove(name).unwrap_or_default()
    }
}

/// Excludes the paths that start a session, and every spelling that a browser would resolve to another path.
fn is_page(path: &str) -> bool {
    let is_plain = path.bytes().all(|byte| byte.is_ascii_lowercase() || b"/-.".contains(&byte));
    let starts_session = [FORM, LINK_PATH, "/ui/oidc/"].iter().any(|prefix| path.starts_with(prefix));
    path.starts_with(HOME) && is_plain && !path.contains("/.") && !starts_session
}

fn address(path: &str, fields: &Fields) -> String {
    url(path, fields.iter().map(|(name, value)| (name.as_str(), value.as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_of_the_web_ui_is_opened() {
        for page in ["/ui/trust/roots.pem", "/ui/search?q=https://other.example/../%2e"] {
            assert_eq!(NextPage::parse(page).as_str(), page);
        }

        for other in [
            "//other.example/ui/",
            "/ui/../v1/acl/tokens",
            "/ui/%2e%2e//other.example",
            "/ui/..\\other.example",
            "/ui/./oidc/start",
            "/ui/oidc/start?method=sso",
            "/ui/link?code=x",
            "/ui/trust?\r\nSet-Cookie: x",
        ] {
            assert_eq!(NextPage::parse(other).as_str(), HOME, "{other}");
        }
    }

    #[test]
    fn a_long_action_is_marked_as_incomplete() {
        let long = format!("/ui/actions/revoke?serial=01&interrupted=true&reason={}", "x".repeat(2000));
        assert_eq!(NextPage::parse(&long).as_str(), "/ui/actions/revoke?incomplete=true&interrupted=true&serial=01");

        let fields = Vec::from_iter((0..20).map(|number| format!("f{number}={}", "x".repeat(100)))).join("&");
        assert_eq!(NextPage::parse(&format!("/ui/actions/halt?{fields}")).as_str(), "/ui/actions/halt?incomplete=true");
    }
}
