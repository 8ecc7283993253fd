//! Tests of the expression language.

use serde_json::json;

use super::*;

fn holds(text: &str) -> bool {
    let record = json!({
        "Name": "web", "Count": 3, "Local": true, "Tags": ["a", "b c"], "Meta": { "team": "shop", "a.b": "x" }, "None": [],
        "value": { "ns": "default", "sa": "web-1" },
    });
    Expression::parse(text).unwrap_or_else(|error| panic!("{text}: {error}")).matches(&record)
}

#[test]
fn every_operator_of_the_consul_grammar_is_supported() {
    for text in [
        "Name == web",
        "Name == \"web\"",
        "Name == `web`",
        "Name != api",
        "Count == 3 and Local == true",
        "a in Tags",
        "\"b c\" in Tags",
        "x not in Tags",
        "Tags contains a",
        "Tags not contains x",
        "Name contains \"e\"",
        "Name matches \"^w.b$\"",
        "Name not matches \"^x\"",
        "None is empty",
        "Absent is empty",
        "Tags is not empty",
        "Meta.team == shop",
        "Meta[\"a.b\"] == x",
        "\"/Meta/team\" == shop",
        "team in Meta",
        "not Name == api",
        "Name == api or (Name == web and not (Count == 4))",
        "value.ns==default and value.sa != \"default\"",
        "Absent != x",
    ] {
        assert!(holds(text), "{text}");
    }

    for text in ["Name == api", "Absent == x", "x in Absent", "Name == web and Count == 4", "not Local == true"] {
        assert!(!holds(text), "{text}");
    }
}

#[test]
fn selector_through_a_list_matches_if_any_element_matches() {
    let record = json!({ "Policies": [{ "Name": "a", "In": ["dc1"] }, { "Name": "b" }], "Meta": { "team": "shop" } });
    let holds = |text: &str| {
        let is_list = |name: &str| ["Policies", "Roles"].contains(&name);
        Expression::parse(text).unwrap().matches_row(&record, &is_list)
    };

    for text in [
        "Policies.Name == a",
        "Policies.Name == b",
        "Policies.Name != a",
        "dc1 in Policies.In",
        "Policies.Name matches \"^b\"",
        "Roles is empty",
        "not Roles.Name == a",
        "Meta.other != shop",
    ] {
        assert!(holds(text), "{text}");
    }

    for text in ["Policies.Name == c", "not Policies.Name == a", "Roles.Name == a", "Roles.Name != a"] {
        assert!(!holds(text), "{text}");
    }
}

#[test]
fn syntax_error_reports_its_position() {
    for (text, error) in [
        ("", "expected a field name, found the end of the expression at character 1"),
        (
            "Name",
            "expected `==`, `!=`, `in`, `contains`, `matches` or `is empty`, found the end of the expression at \
             character 5",
        ),
        ("Name = web", "unexpected character `=` at character 6"),
        ("Name == web web", "expected `and`, `or` or the end of the expression, found `web` at character 13"),
        ("Name == \"web", "unterminated string at character 9"),
        ("(Name == web", "expected `)`, found the end of the expression at character 13"),
        ("Name matches \"(\"", "`(` is not a valid regular expression (unclosed group) at character 14"),
        ("Name is", "expected `empty`, found the end of the expression at character 8"),
    ] {
        assert_eq!(Expression::parse(text).unwrap_err().to_string(), error, "{text}");
    }

    let deep = format!("{}a == b{}", "(".repeat(100), ")".repeat(100));
    assert!(Expression::parse(&deep).unwrap_err().to_string().contains("more than 32 levels"));
}

fn matches(expression: &Expression, value: &str) -> bool {
    expression.matches(&json!({ "v": value }))
}

#[test]
fn double_quotes_decode_the_escapes_of_go_and_a_pattern_keeps_other_backslashes() {
    for (text, accepted, rejected) in [
        (r#"v matches "^pr-\d+$""#, "pr-12", "pr-dd"),
        (r#"v matches "^pr-\\d+$""#, "pr-12", "pr-dd"),
        (r#"v matches "^web\.prod$""#, "web.prod", "webxprod"),
        (r#"v matches "^a\tb\x{41}$""#, "a\tbA", "atbA"),
        (r#"v == "caf\u00e9""#, "caf\u{e9}", "cafu00e9"),
        (r#"v == "\303\251\xc3\xa9\U0001F600""#, "\u{e9}\u{e9}\u{1f600}", ""),
        (r#"v == "\a\b\f\n\r\t\v\\\"""#, "\x07\x08\x0c\n\r\t\x0b\\\"", "abfnrtv\\\""),
        (r#""\n" in v"#, "a\nb", "anb"),
        (r#""/\x76" == `a\n`"#, "a\\n", "a\n"),
    ] {
        for expression in [Expression::parse(text), Expression::parse_stored(text)] {
            let expression = expression.unwrap();
            assert!(matches(&expression, accepted) && !matches(&expression, rejected), "{text}");
        }
    }
}

#[test]
fn regular_expressions_have_go_semantics() {
    for (pattern, accepted, rejected) in [
        (r"^\w{1,63}$", "web_1", "caf\u{e9}"),
        (r"^[\w.-]{1,253}$", "a-b.c", "a/b"),
        (r"^[\w-.]+$", "a-b.c", "a/b"),
        (r"^\d+$", "12", "\u{661}"),
        (r"^[^\s\W]\S\D$", "a\u{a0}\u{661}", "a 1"),
        (r"\bweb\B", "\u{e9}webs", "web"),
        (r"^\Qa.b\E$", "a.b", "axb"),
        (r"^\\d\pL$", "\\d\u{e9}", "1a"),
        (r"(?i)^\w+$", "Web", "a b"),
    ] {
        let expression = Expression::parse(&format!("v matches `{pattern}`")).unwrap();
        assert!(matches(&expression, accepted) && !matches(&expression, rejected), "{pattern}");
    }
}

#[test]
fn a_malformed_expression_is_rejected_but_keeps_its_meaning_if_it_is_stored() {
    for (text, accepted, rejected) in [
        ("v == != a", "b", "a"),
        (r#"v == "a\.b""#, "a.b", "a\\.b"),
        (r#"v == "\u12""#, "u12", ""),
        (r#"v == "\ud800""#, "ud800", ""),
        (r#"v == "\xff""#, "xff", "\u{ff}"),
        (r#"v == "\400""#, "400", ""),
        (r#"v matches "^\q$""#, "q", "\\q"),
        (r#"v matches "^\x28$""#, "x28", "("),
    ] {
        assert!(Expression::parse(text).is_err(), "{text}");

        let stored = Expression::parse_stored(text).unwrap();
        assert!(matches(&stored, accepted) && !matches(&stored, rejected) && !stored.has_changed_meaning(), "{text}");
    }
}

#[test]
fn only_an_escape_that_is_read_differently_changes_the_meaning() {
    let is_changed = |text: &str| Expression::parse_stored(text).unwrap().has_changed_meaning();
    assert!(
        [r#"v matches "\d""#, r#"v matches "a\.b""#, r#"v matches "[a\-z]""#, r#"v == "\n""#]
            .into_iter()
            .all(is_changed)
    );

    let same = [r"v matches `\d`", r#"v matches "\\d""#, r#"v matches "a\/b\-c""#, r#"v == "\"\\""#, "v == a"];
    assert!(!same.into_iter().any(is_changed));
}

#[test]
fn the_cost_of_all_patterns_together_is_bounded() {
    let repeated = |test: &str, count: usize| vec![test; count].join(" or ");
    for test in [r"v matches `\pL{10}`", r"v matches `(?i)[a-z]`"] {
        assert!(Expression::parse(test).is_ok(), "{test}");
        assert!(Expression::parse(&repeated(test, 40)).is_err(), "{test}");
    }

    assert!(Expression::parse_stored(&repeated("v matches `(?i)[a-z]`", 40)).is_ok());
    assert!(Expression::parse(&repeated("v matches `^web-[0-9]+$`", 150)).is_ok());
}

#[test]
fn an_absent_claim_is_the_empty_string_except_to_a_test_for_its_presence() {
    let holds = |text: &str| Expression::parse(text).unwrap().matches(&json!({ "value": { "empty": "" } }));
    let true_ones = ["empty in value", "absent not in value", "value.absent == ``", "value.absent matches `^$`"];
    assert!(true_ones.into_iter().all(holds));
    assert!(!["absent in value", "value.absent != ``", "value.absent not matches `^$`"].into_iter().any(holds));
}

proptest::proptest! {
    #[test]
    fn any_text_is_read_without_a_panic(text in "[a-z\"`()=!. \\[\\]]{0,40}") {
        let _ = Expression::parse(&text).map(|expression| expression.matches(&json!({ "a": 1 })));
    }
}
