//! Tests of the snapshot reader with the record formats of Consul 1.9 and later, and with malformed input.

use super::*;

const HEADER: &[u8] = b"\x81\xa9LastIndex\x07";

fn snapshot(records: &[&[u8]]) -> Vec<u8> {
    archive::pack(b"{}", &[HEADER, &records.concat()].concat(), Timestamp::EPOCH).unwrap()
}

fn error(file: &[u8]) -> String {
    read(file).err().expect("the snapshot is rejected").to_string()
}

#[test]
fn config_entries_namespaces_and_expiry_times_are_decoded() {
    let file = snapshot(&[
        b"\x0c\x80",
        b"\x1f\x82\xa3Key\xb0intention-format\xa5Value\xacconfig-entry",
        b"\x16\xda\x00\x23\xb2service-intentions\x81\xa5Entry\x81\xa4Name\xa2db",
        b"\x16\xa8\xa4mesh\x81\x80\x80",
        b"\x41\xa8\x0a\x04shop\x30\x01",
        b"\x41\xa8\x0a\x04team\x1a\x00",
        b"\x11\x81\xaeExpirationTime\xaf\x01\x00\x00\x00\x0e\xe2\xc5ad\x1f>\x1b\x8b\x00\x00",
        b"\x63\x01",
    ]);

    let export = read(&*file).unwrap();
    assert_eq!((export.index, export.legacy_intentions.len()), (7, 0));
    assert_eq!(export.service_intentions, [json!({ "Name": "db" })]);
    assert_eq!(export.namespaces[0], json!({ "Name": "shop", "Description": "", INCOMPLETE: false }));
    assert_eq!(export.namespaces[1][INCOMPLETE], true);
    assert_eq!(export.tokens[0]["ExpirationTime"], "2026-12-29T08:08:04Z");
    assert_eq!(json!(export.unsupported), json!({ "mesh config entries": 1, "records of type 99": 1 }));
}

#[test]
fn malformed_and_oversized_records_are_rejected() {
    let cases: [(&[&[u8]], &str); 5] = [
        (&[b"\x02", &[0x91; 100_000]], "nested too deeply"),
        (&[b"\x02\xdd\xff\xff\xff\xff"], "truncated"),
        (&[b"\x02\xdb\xff\xff\xff\xff", &vec![0; 17 << 20]], "exceeds"),
        (&[b"\x11\x01"], "not a map"),
        (&[b"\x11\x81\xaeExpirationTime\x05"], "unknown format"),
    ];
    for (records, expected) in cases {
        assert!(error(&snapshot(records)).contains(expected), "{expected}");
    }

    assert!(error(b"{}").contains("not a Consul snapshot"));
    let file = snapshot(&[b"\x13\x80"]);
    assert!((0..file.len()).all(|length| read(&file[..length]).is_err()));
}
