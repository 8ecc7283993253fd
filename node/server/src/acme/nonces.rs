//! Anti-replay nonces, which stay out of the Raft log. A nonce names the server that created it, and only that server
//! can redeem it.
//!
//! A nonce is a counter with a MAC, so the server stores only the redeemed ones. Unauthenticated clients can therefore
//! request any number of nonces without displacing those of others.

use std::{collections::BTreeSet, sync::OnceLock};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::Method;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use carrack_authority::{State, id::NodeId};
use carrack_base::{jwt::flattened::hmac_sha256, log};
use carrack_http::forwarding::message::ForwardedRequest;
use carrack_ports::Entropy;
use parking_lot::Mutex;

use super::{
    PEER_NONCE_PATH,
    problem::{Problem, ProblemType},
};
use crate::{cluster::peer_calls, context::ServerContext};

/// The number of redeemed nonces that are remembered. Every nonce that is older than those is refused.
const REDEEMED_MAX: usize = 65_536;

#[derive(Default)]
pub struct Nonces {
    /// Generated on first use, so a restart invalidates all earlier nonces.
    key: OnceLock<[u8; 32]>,
    counters: Mutex<Counters>,
}

#[derive(Default)]
struct Counters {
    last: u64,
    /// The highest counter that was dropped from `redeemed`.
    floor: u64,
    redeemed: BTreeSet<u64>,
}

fn encode(key: &[u8], node: NodeId, counter: u64) -> String {
    let message = [node.0.to_be_bytes(), counter.to_be_bytes()].concat();
    URL_SAFE_NO_PAD.encode([&message, &hmac_sha256(key, &message)[..16]].concat())
}

/// Returns a nonce's server and counter, without verifying them.
fn decode(nonce: &str) -> Option<(NodeId, u64)> {
    let bytes = URL_SAFE_NO_PAD.decode(nonce).ok().filter(|bytes| bytes.len() == 32)?;
    let (node, rest) = bytes.split_first_chunk()?;
    Some((NodeId(u64::from_be_bytes(*node)), u64::from_be_bytes(*rest.first_chunk()?)))
}

impl Nonces {
    pub fn create(&self, node: NodeId, entropy: &dyn Entropy) -> String {
        let key = self.key.get_or_init(|| {
            let mut key = [0; 32];
            entropy.fill(&mut key);
            key
        });

        let mut counters = self.counters.lock();
        counters.last += 1;
        encode(key, node, counters.last)
    }

    /// Returns whether this process created the nonce, and has not redeemed it before.
    pub fn redeem(&self, nonce: &str) -> bool {
        let Some((key, (node, counter))) = self.key.get().zip(decode(nonce)) else { return false };
        if verify_slices_are_equal(encode(key, node, counter).as_bytes(), nonce.as_bytes()).is_err() {
            return false;
        }

        let mut counters = self.counters.lock();
        let is_unused = counter > counters.floor && counters.redeemed.insert(counter);
        if counters.redeemed.len() > REDEEMED_MAX {
            counters.floor = counters.redeemed.pop_first().unwrap_or(counters.floor);
        }
        is_unused
    }
}

/// Redeems a nonce on the server that created it.
pub(super) async fn redeem(context: &ServerContext, state: &State, nonce: &str) -> Result<(), Problem> {
    let is_redeemed = match decode(nonce).and_then(|(node, _)| state.cluster().member(node)) {
        None => false,
        Some(creator) if creator.node == context.identity.node => context.acme.nonces.redeem(nonce),
        Some(creator) => match peer_calls::call(context, creator, peer_request(PEER_NONCE_PATH, nonce.into())).await {
            Ok(response) => response.status.is_success(),
            Err(error) => {
                let reason = error.to_string();
                log::debug!(server = %creator.name, reason, "cannot redeem an ACME nonce on the server that created it");
                false
            }
        },
    };

    // acme.sh retries only if the detail contains the first seven words.
    let detail = "JWS has an invalid anti-replay nonce; retry with the nonce from this response";
    is_redeemed.then_some(()).ok_or_else(|| ProblemType::BadNonce.with(detail))
}

pub(super) fn peer_request(path: &str, body: String) -> ForwardedRequest {
    ForwardedRequest {
        method: Method::POST,
        path_and_query: path.into(),
        headers: Vec::new(),
        body: body.into(),
        caller: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nonce_is_redeemed_once_even_after_it_is_forgotten() {
        let nonces = Nonces { key: OnceLock::from([1; 32]), counters: Mutex::default() };
        let nonce = |counter: usize| encode(&[1; 32], NodeId(1), counter as u64);

        assert!(!nonces.redeem(&encode(&[2; 32], NodeId(1), 1)) && !nonces.redeem(""));
        assert!(nonces.redeem(&nonce(2)) && nonces.redeem(&nonce(1)) && !nonces.redeem(&nonce(1)));

        assert!((3..=REDEEMED_MAX + 2).all(|counter| nonces.redeem(&nonce(counter))));
        assert_eq!(nonces.counters.lock().redeemed.len(), REDEEMED_MAX);
        assert!((1..=3).all(|counter| !nonces.redeem(&nonce(counter))));
    }
}
