//! Tests for validating, normalising and comparing JSON numbers of arbitrary precision.

use proptest::prelude::*;

use super::*;

#[test]
fn canonical_form_unifies_floats_and_keeps_integers() {
    for (forms, expected) in [
        (&["1"][..], "1"),
        (&["1.0", "1e0", "10E-1", "1.00", "0.1e1"], "1.0"),
        (&["120.0", "1.2e2", "1.2E+2"], "120.0"),
        (&["8.1", "8.10"], "8.1"),
        (&["-0.0", "-0e7"], "-0.0"),
        (&["1000000000000000000000"], "1000000000000000000000"),
        (&["1e21", "1000000000000000000000.0"], "1e+21"),
        (&["10769150350006150715113082367"], "10769150350006150715113082367"),
        (&["3.14159265358979323846", "314159265358979323846e-20", "3.141592653589793238460"], "3.14159265358979323846"),
        (&["0.000012345678901234567890"], "0.00001234567890123456789"),
        (&["-12345678901234567890123e2"], "-1.2345678901234567890123e+24"),
        (&["1e-400", "0.1e-399"], "1e-400"),
    ] {
        for form in forms {
            assert_eq!(canonical(form), expected, "{form}");
        }
    }
}

#[test]
fn rounded_form_matches_older_versions() {
    for (sent, stored) in [
        ("10769150350006150715113082367", "1.076915035000615e+28"),
        ("18446744073709551616", "1.8446744073709552e+19"),
        ("18446744073709551615", "18446744073709551615"),
        ("1e2", "100.0"),
        ("0.10000000000000001", "0.1"),
    ] {
        assert_eq!(rounded(sent), stored);
    }
}

#[test]
fn out_of_range_numbers_are_rejected_with_a_reason() {
    for (number, reason) in [
        ("12e4567", "the number 12e4567 is beyond 1.8e308"),
        ("-1e309", "-1e309 is beyond"),
        ("1e-99999999999999999999", "the number 1e-99999999999999999999 has an exponent with too many digits"),
    ] {
        assert!(check(number).is_err_and(|why| why.contains(reason)), "{number}");
    }
    assert!(check(&"9".repeat(310)).is_err_and(|why| why.len() < 150));
    for number in ["1e308", "1e+5", "1e-400", &"9".repeat(308), &format!("0.{}", "1".repeat(10_000))] {
        assert_eq!(check(number), Ok(()), "{number}");
    }
}

#[test]
fn comparison_is_exact() {
    // These numbers are in strictly ascending order, although several would be equal as `f64`.
    let ascending = [
        "-1e300",
        "-10769150350006150715113082368",
        "-10769150350006150715113082367",
        "-9223372036854775808.5e3",
        "-9223372036854775809",
        "-9223372036854775808",
        "-1.5",
        "-1",
        "-0.5",
        "-1e-400",
        "0",
        "1e-400",
        "5e-324",
        "0.1",
        "0.10000000000000000001",
        "0.5",
        "1",
        "1.00000000000000000000000001",
        "9007199254740992",
        "9007199254740992.5",
        "9007199254740993",
        "9007199254740994.0",
        "18446744073709551615",
        "18446744073709551615.5",
        "18446744073709551616",
        "10769150350006150715113082367",
        "10769150350006150715113082367.5",
        "10769150350006150715113082368",
        "1e300",
    ];
    for (at, low) in ascending.iter().enumerate() {
        assert_eq!(compare(low, low), Ordering::Equal);
        for high in &ascending[at + 1..] {
            assert_eq!((compare(low, high), compare(high, low)), (Ordering::Less, Ordering::Greater), "{low} {high}");
        }
    }
}

#[test]
fn malformed_numbers_compare_consistently() {
    let odd = [" 1 ", " 1.5e-3 ", "1e99999999999999999999", "-1e99999999999999999999", "1"];
    for (a, b) in odd.iter().flat_map(|a| odd.map(|b| (a, b))) {
        assert_eq!(compare(a, b), compare(b, a).reverse(), "{a} {b}");
    }
}

/// Generates numbers that older versions could store: 64-bit integers and finite `f64` values.
fn stored() -> impl Strategy<Value = Number> {
    let small = (-3000_i64..3000, -8..20).prop_map(|(digits, shift)| digits as f64 * 10_f64.powi(shift));
    prop_oneof![
        any::<u64>().prop_map(Number::from),
        any::<i64>().prop_map(Number::from),
        prop_oneof![any::<f64>(), small].prop_filter_map("finite", Number::from_f64),
    ]
}

/// Generates the text of a JSON number in any notation.
fn notation() -> impl Strategy<Value = String> {
    prop_oneof![
        stored().prop_map(|number| number.to_string()),
        r"-?(0|[1-9][0-9]{0,30})(\.[0-9]{1,30})?([eE][+-]?[0-9]{1,2})?",
        r"-?1(0{1,24})(\.0{1,3})?",
        r"-?(9007199254740992|18446744073709551616)(\.[05]{1,3})?(e0)?",
    ]
}

proptest! {
    #[test]
    fn numbers_from_older_versions_are_already_canonical(number in stored()) {
        let text = number.to_string();
        prop_assert_eq!(canonical(&text), text.as_str());
        prop_assert_eq!(rounded(&text), text.as_str());
    }

    #[test]
    fn canonical_form_is_idempotent_and_preserves_value(text in notation()) {
        let form = canonical(&text);
        prop_assert_eq!(Decimal::of(&form), Decimal::of(&text));
        prop_assert_eq!(&canonical(&form), &form);
        prop_assert_eq!(check(&form), Ok(()));
        prop_assert_eq!(rounded(&form), rounded(&text));
    }

    #[test]
    fn integers_of_any_length_compare_as_integers(a in any::<i128>(), near in -3_i128..3, b in any::<i128>()) {
        for b in [a.saturating_add(near), b] {
            prop_assert_eq!(compare(&a.to_string(), &b.to_string()), a.cmp(&b));
        }
    }

    #[test]
    fn the_order_is_total(mut numbers in prop::collection::vec(notation(), 4)) {
        numbers.sort_by(|a, b| compare(a, b));
        for (at, a) in numbers.iter().enumerate() {
            for b in &numbers[at..] {
                prop_assert!(compare(a, b).is_le());
                prop_assert_eq!(compare(a, b), compare(b, a).reverse());
                prop_assert_eq!(compare(a, b).is_eq(), canonical(a) == canonical(b));
            }
        }
    }
}
