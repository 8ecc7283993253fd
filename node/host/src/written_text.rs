//! Text as editors and other systems save it: in UTF-8 with a byte order mark or without, or in UTF-16.

use std::borrow::Cow;

/// The text; `None`: the bytes are none.
pub fn read(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let units = |rest: &[u8], read: fn([u8; 2]) -> u16| {
        let pairs = rest.chunks_exact(2).map(|pair| read([pair[0], pair[1]]));
        String::from_utf16(&pairs.collect::<Vec<u16>>()).ok().map(Cow::<str>::Owned)
    };
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => std::str::from_utf8(rest).ok().map(Cow::Borrowed),
        [0xff, 0xfe, rest @ ..] => units(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => units(rest, u16::from_be_bytes),
        // Without a mark: configuration, requests and JSON begin with a character of ASCII, which has a zero byte there and nowhere else.
        [1..=u8::MAX, 0, ..] => units(bytes, u16::from_le_bytes),
        [0, 1..=u8::MAX, ..] => units(bytes, u16::from_be_bytes),
        all => std::str::from_utf8(all).ok().map(Cow::Borrowed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_is_read_with_and_without_a_mark() {
        let wide = |read: fn(u16) -> [u8; 2], mark: &[u8]| {
            [mark, &"a = \u{e9}\n".encode_utf16().flat_map(read).collect::<Vec<u8>>()].concat()
        };
        for bytes in [
            "a = \u{e9}\n".into(),
            "\u{feff}a = \u{e9}\n".into(),
            wide(u16::to_le_bytes, &[0xff, 0xfe]),
            wide(u16::to_be_bytes, &[0xfe, 0xff]),
            wide(u16::to_le_bytes, &[]),
            wide(u16::to_be_bytes, &[]),
        ] {
            assert_eq!(read(&bytes).as_deref(), Some("a = \u{e9}\n"), "{bytes:?}");
        }
        assert_eq!(read(b"").as_deref(), Some(""));
        assert_eq!(read(&[0x30, 0x82, 0, 1, 7]), None, "DER");
    }
}
