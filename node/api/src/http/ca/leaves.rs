//! Handlers that list this datacenter's unexpired leaves from its issuance log, and the revoked leaves of all
//! datacenters.

mod filter;

use carrack_authority::{
    State, WatchKey,
    id::Serial,
    issuance::IssuanceRecord,
    plan::reissue::is_drained_and_retired,
    revocation::{Revocation, RevocationKey},
};
use carrack_client::ca::{LeafEntry, LeavesResponse, RevocationEntry, RevocationStatus};

use self::filter::LeafFilter;
use crate::http::{error::HttpError, request::context::RequestContext, response::Reply};

/// The maximum number of leaves in one response, which is then about 400 KiB.
const LEAVES_PER_RESPONSE_MAX: usize = 1000;
/// The number of hexadecimal digits in the longest serial number (RFC 5280 section 4.1.2.2).
const SERIAL_DIGITS_MAX: usize = 40;

fn root_of(state: &State, record: &IssuanceRecord) -> Option<String> {
    state.issuance().issuer(&record.issuance.issuer).map(|issuer| issuer.root.to_string())
}

/// `GET /v1/carrack/leaves`. Lists the newest leaves first.
pub(crate) async fn list(request: RequestContext) -> Reply<LeavesResponse> {
    let filter = LeafFilter::read(&request)?;
    let limit = request.parameters.parsed("limit", |text| {
        let limit = text.parse().ok().filter(|limit| (1..=LEAVES_PER_RESPONSE_MAX).contains(limit));
        limit.ok_or("expected a number from 1 to 1000")
    })?;

    let view = request.view().await?;
    let state = view.state();
    let filter = filter.confined_to(view.caller.administered_namespace(&request.parameters, state)?);

    let mut records = filter.search(state, request.now());
    let leaves = Vec::from_iter(
        records.by_ref().take(limit.unwrap_or(LEAVES_PER_RESPONSE_MAX)).map(|record| entry(state, record)),
    );
    let is_truncated = records.next().is_some();

    let index = state.modified(&WatchKey::Issuances).0;
    Ok(request.json(&LeavesResponse { leaves, is_truncated })?.with_index(index).with_freshness(view.freshness))
}

fn entry(state: &State, record: &IssuanceRecord) -> LeafEntry {
    let issuance = &record.issuance;
    LeafEntry {
        serial_number: issuance.serial.to_string(),
        identity: issuance.identity.to_string(),
        grant: issuance.grant.to_string(),
        holder: issuance.holder.to_string(),
        issuer: issuance.issuer.to_string(),
        root: root_of(state, record),
        not_before: issuance.not_before.to_string(),
        not_after: issuance.not_after.to_string(),
        sequence: record.sequence,
        superseded: record.successor().is_some(),
        released: record.is_released(),
        revoked: state.revocation().revoked_leaves().find_by_serial(&issuance.serial).is_some()
            || state.revocation().is_issuer_withdrawn(&issuance.issuer),
    }
}

/// `GET /v1/carrack/revocations?after=<serial>`
pub(crate) async fn revocations(request: RequestContext) -> Reply<Vec<RevocationEntry>> {
    let after = request.parameters.text("after").map(serial).transpose()?.map(|serial| RevocationKey::new(&serial));
    request
        .read(WatchKey::Revocations, |view| {
            let page = view.state().revocation().revoked_leaves().after(after).take(LEAVES_PER_RESPONSE_MAX);
            Ok(page.map(|revoked| revocation(revoked)).collect::<Vec<_>>())
        })
        .await
}

fn revocation(revoked: &Revocation) -> RevocationEntry {
    RevocationEntry {
        serial_number: revoked.serial.to_string(),
        until: revoked.until.to_string(),
        reason: revoked.reason.clone(),
        revoked_at: revoked.revoked_at.to_string(),
    }
}

/// `GET /v1/carrack/revocation?serial=<serial>`: lets the holder of a leaf check whether it is revoked. Verifiers
/// receive the same information.
pub(crate) async fn revocation_status(request: RequestContext) -> Reply<RevocationStatus> {
    let number = request.parameters.text("serial");
    let serial =
        serial(number.ok_or_else(|| HttpError::BadRequest("the query parameter `serial` is missing".into()))?)?;
    let (view, index) = request.watched_any(&[WatchKey::Revocations, WatchKey::RevokedIssuers]).await?;
    let state = view.state();

    let leaf = state.issuance().log().find(&serial).map(|record| &record.issuance);
    let issuer = leaf.map(|leaf| leaf.issuer);
    let revoked = state.revocation().revoked_leaves().find_by_serial(&serial).is_some()
        || issuer.is_some_and(|issuer| state.revocation().rejects_issuer(&issuer));
    let renewal_due = issuer.is_some_and(|issuer| is_drained_and_retired(state, &issuer))
        || leaf.is_some_and(|leaf| state.cluster().clock().is_postdated(leaf.not_before, request.now()));

    let response = request.json(&RevocationStatus { serial_number: serial.to_string(), revoked, renewal_due })?;
    Ok(response.with_index(index).with_freshness(view.freshness))
}

/// Parses a serial number: pairs of hexadecimal digits, with or without colons. Also accepts the `0x` prefix and the
/// decimal form that `step` and other Go programs print. A number is decimal only if it is too long to be hexadecimal.
pub(crate) fn serial(text: &str) -> Result<Serial, HttpError> {
    let invalid = || {
        HttpError::BadRequest(
            "a serial number must be 1 to 20 pairs of hexadecimal digits, with or without colons".into(),
        )
    };

    if text.len() > SERIAL_DIGITS_MAX && !text.starts_with('0') && !text.contains(':') {
        return parse_decimal_serial(text).ok_or_else(invalid);
    }

    let text = text.strip_prefix("0x").unwrap_or(text);
    let mut digits: String = text.chars().filter(|character| *character != ':').collect();
    // Tools that print the serial as a number omit the leading zero.
    if !text.contains(':') && !digits.len().is_multiple_of(2) {
        digits.insert(0, '0');
    }
    if digits.is_empty() || digits.len() > SERIAL_DIGITS_MAX {
        return Err(invalid());
    }

    let mut serial = [0; 20];
    let start = serial.len() - digits.len() / 2;
    hex::decode_to_slice(&digits, &mut serial[start..]).map_err(|_| invalid())?;
    Ok(Serial(serial))
}

/// Returns `None` if `text` is not a decimal number that fits in a serial number.
pub fn parse_decimal_serial(text: &str) -> Option<Serial> {
    let mut bytes = [0_u8; 20];

    for character in text.chars() {
        let mut carry = character.to_digit(10)?;
        for byte in bytes.iter_mut().rev() {
            let sum = u32::from(*byte) * 10 + carry;
            *byte = sum.to_le_bytes()[0];
            carry = sum >> 8;
        }

        if carry != 0 {
            return None;
        }
    }

    Some(Serial(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_parser_accepts_the_forms_that_step_prints() {
        let expected = serial("6315984800fea1b5d5052a591366133aa1f8417d").unwrap();
        assert_eq!(serial("0x6315984800fea1b5d5052a591366133aa1f8417d"), Ok(expected));
        assert_eq!(serial("565671667529843425126351151103446817404075131261"), Ok(expected));
        assert_eq!(serial("0x39b"), serial("03:9b"));
        assert_eq!(serial(&"12".repeat(20)), Ok(Serial([0x12; 20])), "40 digits are still hexadecimal");

        assert_eq!(serial("1461501637330902918203684832716283019655932542975"), Ok(Serial([0xff; 20])));
        for malformed in ["1461501637330902918203684832716283019655932542976", "0x", &"01".repeat(21)] {
            assert!(serial(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn serial_parser_accepts_hex_with_or_without_colons_and_rejects_malformed_input() {
        let full_length = Serial([0x2f; 20]);
        assert_eq!(serial(&full_length.to_string()), Ok(full_length));
        assert_eq!(serial(&"2F".repeat(20)), Ok(full_length));

        let mut short = [0; 20];
        short[18..].copy_from_slice(&[0x33, 0x9b]);
        assert_eq!(serial("33:9b"), Ok(Serial(short)));
        short[18] = 0x03;
        assert_eq!(serial("39b"), Ok(Serial(short)));

        for malformed in ["", ":", "3:", "xx", &"2f".repeat(21), "\u{e9}"] {
            assert!(serial(malformed).is_err(), "{malformed}");
        }
    }
}
