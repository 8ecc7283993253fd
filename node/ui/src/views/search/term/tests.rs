//! Examples and properties of the parser of search terms.

use proptest::prelude::*;

use super::*;

const WRAPPINGS: [(&str, &str); 5] = [("", ""), (" \t", "\r\n"), ("\"", "\","), ("` ", " `"), ("\u{201c}", "\u{201d}")];

fn complete_serial(pasted: &str) -> Option<Serial> {
    SearchTerm::parse(pasted).serial?.complete()
}

fn printed_forms(serial: Serial) -> Vec<String> {
    let canonical = serial.to_string();
    let colons = canonical.trim_start_matches("00:");
    let hex = colons.replace(':', "").to_uppercase();

    vec![
        format!("serial={hex}"),
        format!("subject=\nserial={hex}\nnotAfter=Jan  5 12:00:00 2030 GMT"),
        format!("Version: 3 (0x2)\n  Serial Number:\n    {colons}\n  Signature Algorithm: ecdsa-with-SHA256"),
        format!("Serial Number: {hex}     Revocation Date: Dec  2 12:00:00 2030 GMT"),
        format!("serialNumber: 0x{hex}"),
        format!("serial:{}", colons.to_uppercase()),
        format!(
            "10:d=3  hl=2 l=   1 prim: INTEGER           :02\n   13:d=2  hl=2 l=  20 prim: INTEGER           :{hex}"
        ),
        format!("0x{}: revoked", hex.trim_start_matches('0')),
        format!("\"SerialNumber\": \"{canonical}\""),
        format!("00:{canonical}"),
        colons.replace(':', " "),
        colons.replace(':', "-"),
        hex,
    ]
}

proptest! {
    #[test]
    fn every_printed_form_yields_the_serial_number(mut bytes: [u8; 20], zero_bytes in 0..3_usize) {
        bytes[..zero_bytes].fill(0);
        bytes[zero_bytes] |= 1;
        let serial = Serial::from_random(bytes);

        for (form, (open, close)) in printed_forms(serial).iter().zip(WRAPPINGS.iter().cycle().skip(bytes[9].into())) {
            let pasted = format!("{open}{form}{close}");
            prop_assert_eq!(complete_serial(&pasted), Some(serial), "{}", pasted);
        }
    }

    #[test]
    fn every_prefix_matches_its_serial_number(bytes: [u8; 20], length in 1..=59_usize) {
        let serial = Serial(bytes).to_string();
        prop_assert!(SerialTerm::parse(&serial[..length]).unwrap().matches(&serial));
    }

    #[test]
    fn any_text_ignores_quotes_and_yields_only_valid_filters(
        text in r"(serial|Serial Number|DNS|spiffe://|\(0x|[:=/).* -]|[0-9a-fA-F]{1,24}|[0-9]{41,50}|\PC){0,6}",
    ) {
        let term = SearchTerm::parse(&text);
        for (open, close) in WRAPPINGS {
            prop_assert_eq!(&SearchTerm::parse(&format!("{open}{text}{close}")), &term);
        }

        for (_, value) in SerialTerm::parse(&text).iter().flat_map(SerialTerm::leaf_filters) {
            let digits = value.replace(':', "");
            prop_assert!(is_hex(&digits) && (1..=SERIAL_DIGITS).contains(&digits.len()), "{}", value);
        }
    }
}

#[test]
fn decimal_and_small_serial_numbers_are_complete() {
    let large = "6315984800fea1b5d5052a591366133aa1f8417d".parse().unwrap();
    assert_eq!(complete_serial("serialNumber: 565671667529843425126351151103446817404075131261"), Some(large));
    assert_eq!(complete_serial("Serial Number: 4096 (0x1000)").unwrap().low_64_bits(), 4096);
}

#[test]
fn names_and_accessors_are_not_serial_numbers() {
    let accessor = "AccessorID:  5F423562-ACA1-43C3-A121-CB0EB2EA1CD3";
    for pasted in ["", "db", "serial=", "serializer", "10.0.0.7", accessor] {
        assert_eq!(SearchTerm::parse(pasted).serial, None, "{pasted}");
    }

    assert_eq!(SearchTerm::parse(accessor).short_accessor(), Some("5f423562"));
    assert_eq!(SearchTerm::parse("deadbeef-api").short_accessor(), None);
}

#[test]
fn a_spiffe_id_is_found_among_other_names() {
    let id = "spiffe://example.org/ns/shop/dc/dc1/svc/web";
    for pasted in [format!("URI:{id}"), format!("DNS:web.internal, URI:{id}, DNS:a.internal"), id.to_uppercase()] {
        assert_eq!(SearchTerm::parse(&pasted).spiffe_id, Some(id.parse().unwrap()), "{pasted}");
    }
}

#[test]
fn a_wildcard_covers_one_label_and_a_range_covers_its_addresses() {
    for (pasted, assigned, expected) in [
        ("DNS:Cart.Shop.Internal.", "*.shop.internal", true),
        ("https://cart.shop.internal:8443/items?id=1", "*.shop.internal", true),
        ("*.shop.internal", "cart.shop.internal", true),
        ("subject=CN = cart", "cart", true),
        ("a.cart.shop.internal", "*.shop.internal", false),
        ("cart.workshop.internal", "*.shop.internal", false),
        ("IP Address:10.0.0.7", "10.0.0.0/24", true),
        ("[fd00::7]:443", "fd00::/64", true),
        ("10.0.1.7", "10.0.0.0/24", false),
    ] {
        assert_eq!(SearchTerm::parse(pasted).matches_assigned_name(assigned), expected, "{pasted} and {assigned}");
    }
}
