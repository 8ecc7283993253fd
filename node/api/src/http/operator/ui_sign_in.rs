//! The routes behind signing in to the web UI. They audit each sign-in, and let each sign-in link work once. They need
//! no quorum, because operators use the UI during an outage.

use std::{collections::VecDeque, time::Duration};

use carrack_authority::{access::acl::AccessorId, id::RequestId};
use carrack_client::cluster::{EmptyRequest, SignInLink, SignInRequest};
use carrack_http::{error::HttpError, request::source::new_request_id, response::Reply};
use carrack_server::http_error::map_propose_error;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::http::request::context::RequestContext;

const LINK_TTL: Duration = Duration::from_secs(15 * 60);
/// Maximum number of unused links of one token, and of all tokens. A further link invalidates the oldest one.
const LINKS_PER_TOKEN_MAX: usize = 16;
const LINKS_MAX: usize = 4096;

struct Link {
    id: RequestId,
    accessor: AccessorId,
    expires_at: Instant,
}

/// The unused links that this server has created, oldest first. A restart invalidates them.
#[derive(Default)]
pub(crate) struct SignInLinks(Mutex<VecDeque<Link>>);

impl SignInLinks {
    fn unexpired(&self) -> MutexGuard<'_, VecDeque<Link>> {
        let mut links = self.0.lock();
        let now = Instant::now();
        links.retain(|link| link.expires_at > now);
        links
    }

    fn add(&self, id: RequestId, accessor: AccessorId) {
        let mut links = self.unexpired();
        let own = Vec::from_iter((0..links.len()).filter(|index| links[*index].accessor == accessor));
        if own.len() >= LINKS_PER_TOKEN_MAX {
            links.remove(own[0]);
        } else if links.len() >= LINKS_MAX {
            links.pop_front();
        }

        links.push_back(Link { id, accessor, expires_at: Instant::now() + LINK_TTL });
    }

    /// Removes a link, and returns whether it was valid for this token.
    fn redeem(&self, id: RequestId, accessor: AccessorId) -> bool {
        let mut links = self.unexpired();
        let position = links.iter().position(|link| (link.id, link.accessor) == (id, accessor));
        position.and_then(|position| links.remove(position)).is_some()
    }
}

async fn admit(request: &RequestContext) -> Result<AccessorId, HttpError> {
    let view = request.local_view()?;
    let token = view.token().ok().filter(|token| !token.is_anonymous());
    let token = token.ok_or_else(|| HttpError::PermissionDenied("signing in to the web UI needs a token".into()))?;

    request.trail.admit(&request.api_state.context).await.map_err(map_propose_error)?;
    request.trail.set_effect();
    Ok(token.accessor)
}

/// `POST /v1/carrack/ui/link`
pub(crate) async fn create_link(request: RequestContext, _: EmptyRequest) -> Reply<SignInLink> {
    let accessor = admit(&request).await?;
    let id = new_request_id(&*request.api_state.context.entropy);
    request.api_state.sign_in_links.add(id, accessor);

    let link =
        SignInLink { id: id.to_string(), expires_at: request.now().plus(LINK_TTL).floor_to_second().to_string() };
    Ok(request.json(&link)?.with_no_store())
}

/// `POST /v1/carrack/ui/sign-in`
pub(crate) async fn sign_in(request: RequestContext, body: SignInRequest) -> Reply<bool> {
    let accessor = admit(&request).await?;
    if body.link.is_some_and(|id| !id.parse().is_ok_and(|id| request.api_state.sign_in_links.redeem(id, accessor))) {
        let reason = "this sign-in link was already used, or has expired; `carrack ui` prints a new one";
        return Err(HttpError::PermissionDenied(reason.into()));
    }
    request.respond_true()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sign_in_link_is_single_use_bound_to_its_token_and_expires_or_is_evicted() {
        let links = SignInLinks::default();
        let id = |byte| RequestId([byte; 12]);
        let [alice, bob] = [1, 2].map(|number| AccessorId(Uuid::from_u128(number)));
        links.add(id(0), alice);
        (1..=100).for_each(|byte| links.add(id(byte), bob));

        assert!(!links.redeem(id(0), bob) && !links.redeem(id(1), bob));
        assert!(links.redeem(id(0), alice) && !links.redeem(id(0), alice) && links.redeem(id(99), bob));

        tokio::time::advance(LINK_TTL).await;
        assert!(!links.redeem(id(100), bob));
    }
}
