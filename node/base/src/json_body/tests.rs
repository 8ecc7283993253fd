//! Tests of the deserializer for request bodies.

use serde::Deserialize;

use super::*;

#[derive(Debug, Default, PartialEq, Deserialize)]
struct Unsupported;

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Example {
    #[serde(rename = "SecretID")]
    secret_id: Option<String>,
    bits: u32,
    index: u64,
    local: bool,
    names: Vec<String>,
    meta: BTreeMap<String, String>,
    children: Vec<Example>,
    partition: Unsupported,
}

fn example(body: &str) -> Result<Example, BodyError> {
    decode(body.as_bytes())
}

#[test]
fn names_ignore_case_and_underscores() {
    let expected = Example { secret_id: Some("a".into()), bits: 256, local: true, ..Example::default() };
    assert_eq!(example(r#"{"secret_id":"a","BITS":"256","local":"true"}"#), Ok(expected));
}

#[test]
fn null_and_empty_values_count_as_absent() {
    for body in ["", " \n", "null", r#"{"SecretID":"","Names":null,"Local":""}"#] {
        assert_eq!(example(body), Ok(Example::default()), "{body}");
    }
}

#[test]
fn a_byte_order_mark_is_optional_in_utf8_and_required_in_utf16() {
    let wide: Vec<u8> = r#"{"Bits":1}"#.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for body in [b"\xef\xbb\xbf{\"Bits\":1}".to_vec(), [&[0xff, 0xfe], &wide[..]].concat()] {
        assert_eq!(decode(&body).map(|example: Example| example.bits), Ok(1), "{body:?}");
    }

    let error = parse(&wide).unwrap_err().to_string();
    assert!(error.starts_with("the body is not JSON") && error.ends_with(input_file::ENCODING_ADVICE), "{error}");
}

#[test]
fn an_error_names_the_field_and_the_expected_form() {
    for (body, message) in [
        (r#"{"Children":[{"Local":3}]}"#, "the field `Children.Local` must be true or false"),
        (r#"{"Names":[1]}"#, "the field `Names` must be a list in which each item is a string"),
        (r#"{"SecretID":"a","secret_id":"b"}"#, "the body has the duplicate field"),
        (r#"{"Childern":[]}"#, "the body has the unknown field `Childern`; valid fields are SecretID, Bits"),
    ] {
        let error = example(body).unwrap_err().to_string();
        assert!(error.starts_with(message), "{error}");
    }
}

#[test]
fn integers_are_whole_and_in_range() {
    let bits = |number: &str| example(&format!(r#"{{"Bits":{number}}}"#)).ok().map(|example| example.bits);
    assert_eq!(["256", "256.0", "0"].map(bits), [Some(256), Some(256), Some(0)]);
    assert_eq!(["-1", "1.5", "1e30", "4294967296"].map(bits), [None; 4]);
}

#[test]
fn no_error_quotes_a_value() {
    let secret = "2f1b0c5e-secret";
    let values = [format!(r#""{secret}""#), format!(r#"["{secret}"]"#), format!(r#"{{"{secret}":["{secret}"]}}"#)];
    let mut bodies = vec![format!(r#"{{"SecretID":"{secret}"#), values[0].clone(), values[1].clone()];
    for field in ["SecretID", "Bits", "Index", "Local", "Names", "Meta", "Children", "Partition"] {
        bodies.extend(values.iter().map(|value| format!(r#"{{"{field}":{value}}}"#)));
    }

    let errors = Vec::from_iter(bodies.iter().filter_map(|body| example(body).err()));
    assert_eq!(errors.len(), bodies.len() - 2, "only a string for SecretID and a list for Names are valid");
    assert!(errors.iter().all(|error| !error.to_string().contains(secret)), "{errors:?}");
}

#[test]
fn an_unsupported_field_must_be_empty() {
    for value in ["null", "[]", "{}", "false", r#""""#, r#""default""#] {
        assert!(example(&format!(r#"{{"Partition":{value}}}"#)).is_ok(), "{value}");
    }

    assert!(matches!(example(r#"{"Partition":"a"}"#), Err(BodyError::Unsupported(_))));
}

#[test]
fn an_object_rejects_the_fields_that_no_struct_takes() {
    let mut object = Object::new("Config", serde_json::json!({ "bits": 1, "Other": 2 })).unwrap();
    assert_eq!(object.take::<Example>().unwrap().bits, 1);
    assert!(matches!(object.finish(), Err(BodyError::UnknownField { name, .. }) if name == "Other"));
}

#[test]
fn deep_nesting_is_rejected() {
    assert!(example(&"[".repeat(100_000)).is_err());
}
