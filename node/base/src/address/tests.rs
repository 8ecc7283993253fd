//! The addresses that each level of validation accepts, and their warnings.

use super::*;

#[test]
fn ordinary_addresses_have_no_warning() {
    for text in ["localhost:1", "10.0.0.1:1", "[::1]:1", "shop_web_1:1", "Web.Example.org.:1", "1.example:1"] {
        assert!(Address::split(text).is_host_with_port(), "{text}");
        assert_eq!(text.parse::<HostPort>().unwrap().to_string(), text);
        assert_eq!(Address::split(text).server_warning(), None);
        assert_eq!(url_warning(&format!("https://user:pass@{text}/a:b@c")), None);
    }

    for text in ["[fe80::1%2]:1", "web.1:1"] {
        assert!(Address::split(text).is_host_with_port(), "{text}");
        assert_eq!(Address::split(text).warning(), None);
    }
}

#[test]
fn a_suspicious_address_has_a_warning_that_says_how_it_is_read() {
    for (text, is_valid_for_servers, expected) in [
        ("127.0.0.010:1", false, "read as 127.0.0.8;"),
        ("127.0.7:1", false, "read as 127.0.0.7;"),
        ("2130706433:1", false, "read as 127.0.0.1;"),
        ("0x7f.1:1", true, "read as 127.0.0.1;"),
        ("127.0.0.256:1", false, "read as a host name"),
        ("127.0.0.08:1", false, "read as a host name"),
        ("127.0.0.1.:1", false, "read as a host name"),
        ("fd00::10:7", true, "read as [fd00::10]:7;"),
        ("[::1:1", false, "brackets"),
        ("[[::1]]:1", false, "brackets"),
        ("[web]:1", false, "brackets"),
        ("${GATEWAY}:1", false, "does not expand variables"),
        ("web..internal:1", true, "not a valid host name"),
        ("*.internal:1", false, "not a valid host name"),
        ("a\nb:1", false, "`a\\nb`"),
        (&format!("{}:1", "a".repeat(64)), true, "not a valid host name"),
    ] {
        assert!(Address::split(text).is_host_with_port(), "{text}");
        assert_eq!(text.parse::<HostPort>().is_ok(), is_valid_for_servers, "{text}");

        let warning = Address::split(text).warning().expect(text).to_string();
        assert!(warning.contains(expected), "{text}: {warning}");
    }
}

#[test]
fn urls_lists_and_invalid_ports_are_rejected() {
    for text in ["", "a", "a:", ":1", "a:0", "a:65536", "fe80::1", "[::1]", "http://a:1", "a:1,b:1", "a@b:1", "a:1:2"] {
        assert!(!Address::split(text).is_host_with_port(), "{text}");
        assert!(text.parse::<HostPort>().is_err(), "{text}");
    }
}

#[test]
fn the_warning_about_a_url_quotes_only_its_host() {
    for (host, expected) in [
        ("10.0.0.010:8200", "`10.0.0.010` is read as 10.0.0.8;"),
        ("10.0.0.1.", "read as 10.0.0.1;"),
        ("${vault}", "does not expand variables"),
        ("a..example", "not a valid host name"),
        ("a:0", "port 0"),
        ("10.0.0.256", "not a valid URL"),
    ] {
        let warning = url_warning(&format!("https://secret:secret@{host}/secret?secret")).expect(host).to_string();
        assert!(warning.contains(expected) && !warning.contains("secret"), "{host}: {warning}");
    }
}
