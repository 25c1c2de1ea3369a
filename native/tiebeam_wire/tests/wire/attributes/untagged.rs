//! Which variant of an untagged enum reads a term.

use super::*;
use Either::{Left, Right};

#[test]
fn untagged_variant_does_not_take_the_form_of_another() {
    let denied = term("{error, <<\"denied\">>}");
    type Failed = (Atom, String);
    for error in [
        read::<Either<User, Failed>>(&denied).unwrap_err(),
        read::<Either<Vec<String>, Failed>>(&denied).unwrap_err(),
        read::<Either<(u8, u8), Vec<u8>>>(&term("{1, 2, 3}")).unwrap_err(),
        read::<Either<CString, String>>(&term("a")).unwrap_err(),
        read::<Either<f32, f64>>(&term("1.0e300")).unwrap_err(),
    ] {
        assert!(error.contains("value::unbuffered"), "{error}");
    }
    let failed = (Atom::of("error"), "denied".to_owned());
    assert_eq!(read(&denied), Ok(Either::<_, User>::Left(failed.clone())));
    assert_eq!(read(&denied), Ok(Either::<Vec<u8>, _>::Right(failed)));
    let result = Err::<u8, _>("denied".to_owned());
    assert_eq!(read(&denied), Ok(Either::<User, _>::Right(result)));
}

#[test]
fn closest_variant_takes_a_list() {
    type Names = Either<String, Either<Vec<u32>, Term>>;
    let many = Either::<String, _>::Right(vec!["a".to_owned(), "b".to_owned()]);
    always("[<<\"a\">>, <<\"b\">>]", many);
    always("[]", Either::<String, Vec<String>>::Right(vec![]));
    always("[<<\"a\">>]", Names::Right(Right(term("[<<\"a\">>]"))));
    always("[-1, 97]", Names::Right(Right(term("[-1, 97]"))));
    assert_eq!(read(&term("[97, \"b\"]")), Ok(Names::Left("ab".into())));
    always("[a]", Names::Right(Right(term("[a]"))));

    let user = User {
        name: "a".into(),
        email: "b".into(),
    };
    let users = vec![Right(vec![user.clone(); 2]), Left(user)];
    always(&to_term(&users).unwrap().to_string(), users);
}

#[test]
fn recursive_untagged_enum_reads_any_document() {
    data! {
        #[serde(untagged)]
        enum Json { Null, Integer(i64), Float(f64), Text(String), List(Vec<Json>), Map(BTreeMap<String, Json>) }
    }
    let text = r#"[#{<<"a">> => 9007199254740993, <<"b">> => [[], nil, 1.0e300, <<"c">>]}, #{}]"#;
    let document: Json = read(&term(text)).unwrap();
    assert_eq!(to_term(&document), Ok(term(text)));
    always(text, document);
}

#[test]
fn variant_that_writes_a_term_beats_one_that_converts_it() {
    always("a", Right::<String, _>(Atom::of("a")));
    always("ok", Right::<String, _>(Ok::<(), u8>(())));
    always("[1, 2]", Right::<Binary, _>(vec![1_u8, 2]));
    always("<<1>>", Right::<Vec<u8>, _>(Binary::from(vec![1])));
    // A catch-all takes only what is left.
    always("a", Left::<_, Term>("a".to_owned()));
    always("1", Left::<_, Term>(1.0));
    always("[]", Left::<_, Term>(String::new()));
    always("{line, 1, 2}", Right::<Profile, _>(term("{line, 1, 2}")));
}

#[test]
fn first_variant_takes_numbers_and_names_beside_a_tuple() {
    always("{1}", (Left::<_, i64>(1.0),));
    always("{0.1}", (Left::<_, f64>(0.1_f32),));
    always("{[1, 2]}", (Left::<_, Vec<i64>>(vec![1.0, 2.0]),));
    always("{dot}", (Left::<_, Shape>("dot".to_owned()),));
    always("{[1, 2]}", (Left::<_, Vec<u8>>((1_u8, 2_u8)),));
    // No later variant could have written these.
    assert_eq!(
        read(&term("[1, 2.5]")),
        Ok(Left::<_, Vec<i64>>(vec![1.0, 2.5]))
    );
    assert_eq!(
        read(&term("other")),
        Ok(Left::<_, Shape>("other".to_owned()))
    );
    assert_eq!(
        read(&term("[1, 2, 3]")),
        Ok(Right::<(u8, u8), _>(vec![1, 2, 3]))
    );
    assert_eq!(
        read(&term("#{v => 1}")),
        Ok(Left::<_, Internal<i64>>(Field { v: 1.0 }))
    );
}

#[test]
fn list_that_is_not_many_is_one() {
    type Names = Either<String, Vec<String>>;
    let names = vec![
        Left("abc".into()),
        Right(vec!["a".into()]),
        Left("d".into()),
    ];
    always::<Vec<Names>>(r#"["abc", [<<"a">>], "d"]"#, names);
    let profile = Profile {
        bio: None,
        age: Some(1),
    };
    always("[{age, 1}]", Left::<_, Vec<Profile>>(profile));
    // This may be a list of records.
    let error = read::<Either<Vec<Field<u8>>, BTreeMap<String, u8>>>(&term("[{v, 1}]"));
    assert!(error.unwrap_err().contains("value::unbuffered"));
}

#[test]
fn variants_may_need_different_forms_of_one_field() {
    type Tagged = Either<Internal<Vec<u8>>, Either<Field<String>, Term>>;
    let text = Field {
        v: "abc".to_owned(),
    };
    assert_eq!(
        read(&term("#{v => \"abc\"}")),
        Ok::<Tagged, _>(Right(Left(text)))
    );

    data! {
        #[serde(untagged)]
        enum Body { Bytes { v: Vec<u8>, size: u8 }, Text { v: String, charset: Atom }, Other(Term) }
    }
    let text = Body::Text {
        v: "abc".into(),
        charset: Atom::of("utf8"),
    };
    assert_eq!(read(&term("#{v => \"abc\", charset => utf8}")), Ok(text));
}

#[test]
fn flags_are_not_fields_by_position() {
    data! { struct Options { mode: Option<Atom>, #[serde(default)] nodelay: bool } }
    let (mode, nodelay) = (None, true);
    always("[nodelay]", Options { mode, nodelay });
}

#[test]
fn each_field_of_json_data_is_reviewed() {
    data! { struct Row { a: Atom, b: String, c: Either<String, Atom>, d: Either<String, Vec<u8>> } }
    let (a, b) = (Atom::of("x"), "x".to_owned());
    let (c, d) = (Right(a.clone()), Right(vec![120]));
    always("#{a => x, b => x, c => x, d => \"x\"}", Row { a, b, c, d });
    never::<Field<CString>>("#{u => x, v => x}");
    never::<Vec<f64>>("[1, 9007199254740993]");
}

#[test]
fn repeated_keys_cost_only_the_variant_that_would_lose_a_value() {
    for text in ["[{1, a}, {1, b}]", r#"[{<<"bio">>, a}, {<<"bio">>, b}]"#] {
        always(text, Right::<BTreeMap<String, Term>, _>(term(text)));
        always(text, Right::<Profile, _>(term(text)));
    }
    let both = r#"#{bio => a, <<"bio">> => b}"#;
    assert_eq!(read(&term(both)), Ok(Right::<Profile, _>(term(both))));
    let (bio, age) = (None, Some(1));
    let unknown = term(r#"#{age => 1, id => 1, <<"id">> => 2}"#);
    assert_eq!(read(&unknown), Ok(Left::<_, Term>(Profile { bio, age })));
}

#[test]
fn booleans_are_keys() {
    let map = term("#{true => 1}");
    let booleans = BTreeMap::from([(true, 1_u8)]);
    assert_eq!(read(&map), Ok(Left::<_, Term>(booleans)));
    let atoms = BTreeMap::from([(Atom::of("true"), 1_u8)]);
    assert_eq!(read(&map), Ok(Left::<_, Term>(atoms)));
}
