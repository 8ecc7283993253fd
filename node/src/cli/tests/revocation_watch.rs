//! `leaf revoke --watch` sends few requests for many certificates, and still reports on all of them.

use carrack_client::{ca::ENFORCEMENT_SERIALS_MAX, endpoints::*};

use super::*;

#[test]
fn only_the_slowest_batch_is_polled_between_the_first_and_the_last_check() {
    const SLOWEST: usize = 3;

    let serials = Vec::from_iter((0..5 * ENFORCEMENT_SERIALS_MAX).map(|number| format!("{number:04x}")));
    let revoked = serials.iter().map(|serial| json!({ "SerialNumber": serial, "Identity": "web", "NotAfter": "soon" }));
    let revoked = json!({ "Revoked": Vec::from_iter(revoked), "UnreachedDatacenters": [], "IsCut": false });
    let mut responses = vec![("PUT /v1/carrack/revocations", 200, revoked.to_string())];

    let mut batch_requests = Vec::new();
    for (number, batch) in serials.chunks(ENFORCEMENT_SERIALS_MAX).enumerate() {
        let request = format!("{}?serials={}", READ_CRL_ENFORCEMENT.request().describe(), batch.join("%2C"));
        let request: &'static str = request.leak();
        let enforcing = if number == SLOWEST { 1 } else { 2 };

        responses.push((
            request,
            200,
            json!({ "Datacenter": "dc1", "Subscribers": 3, "Enforcing": enforcing }).to_string(),
        ));
        batch_requests.push(request);
    }

    let server = Canned::start(responses);
    let id = "spiffe://example.org/ns/default/dc/dc1/svc/web";
    let (code, output, _) = server.run(&["leaf", "revoke", "--spiffe-id", id, "--watch", "--timeout", "2s"]);
    assert_eq!(code, ExitCode::FAILURE);
    assert!(output.contains("enforced by 1 of 3 CRL subscribers"), "{output}");

    let seen = server.seen();
    let checked =
        Vec::from_iter(seen.iter().filter_map(|(line, ..)| batch_requests.iter().position(|batch| batch == line)));
    let (first_check, later) = checked.split_at(batch_requests.len());
    assert_eq!(first_check, [0, 1, 2, 3, 4]);

    // On a stalled machine, the first check is also the last.
    if let Some(polls) = later.strip_suffix(first_check) {
        assert!(polls.iter().all(|batch| *batch == SLOWEST), "{checked:?}");
    } else {
        assert!(later.is_empty(), "{checked:?}");
    }
}
