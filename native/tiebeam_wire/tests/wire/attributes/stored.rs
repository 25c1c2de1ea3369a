//! The rules for stored values. Replicas of all releases rely on each of these results.

use tiebeam_wire::value::{stored, storing, to_term_with_sorted_sets, unbuffered};

use super::conversions::Level;
use super::*;

#[test]
fn stored_values_keep_their_readings() {
    data! {
        struct Created { id: u8, note: Option<String> }
        struct Deleted { id: u8 }
        struct Nested(#[serde(with = "unbuffered")] String);
    }
    stored(|| {
        always(r#"[<<"row ">>, 55]"#, "row 7".to_owned());
        always(r#"[<<"a">> | <<"b">>]"#, Nested("ab".into()));
        always(
            "#{'__struct__' => 'Elixir.MapSet', map => #{1 => []}}",
            (1_u8,),
        );
        always("undefined", None::<Level>);
        let created = Either::<_, Deleted>::Left(Created { id: 7, note: None });
        always("#{'__struct__' => 'Elixir.Deleted', id => 7}", created);
        let shadowed = term("#{'__struct__' => 'Elixir.Created', id => 7}");
        read::<Either<Deleted, Created>>(&shadowed).unwrap_err();
        let last = BTreeMap::from([(("a".to_owned(),), 2_u8)]);
        always(r#"#{{a} => 2, {<<"a">>} => 2}"#, last);
    });
    never::<String>(r#"[<<"row ">>, 55]"#);
}

#[test]
fn stored_values_keep_their_encodings() {
    data! { #[serde(untagged)] enum Cell { Empty, Number(u8) } }
    let value = (
        Ok::<_, ()>(Cell::Empty),
        Ok::<_, ()>(serde_json::Value::Null),
        Gleam(BTreeSet::from([1])),
    );
    let state = (&value, Some(Level::Undefined), Some(Level::Nil));
    let expected = Ok(term("{{ok, {ok, nil}, [1]}, undefined, nil}"));
    assert_eq!(stored(|| to_term(&state)), expected);
    assert_eq!(to_term_with_sorted_sets(&state, |_| Vec::new()), expected);

    let expected = Ok(term("{ok, {ok, nil}, [1]}"));
    assert_eq!(storing(|| to_term(&value)), expected);
    storing(|| to_term(&Some(Level::Undefined))).unwrap_err();
}

#[test]
fn rules_end_with_a_panic() {
    let panic = || stored(|| std::panic::resume_unwind(Box::new(())));
    assert!(std::panic::catch_unwind::<_, ()>(panic).is_err());
    never::<String>(r#"[<<"a">>]"#);
}
