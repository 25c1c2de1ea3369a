//! Elixir structs in each of serde's representations, in both directions.

use std::collections::BTreeMap;
use std::fmt::Debug;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiebeam_wire::elixir::struct_tag;
use tiebeam_wire::value::{to_term, unbuffered};
use tiebeam_wire::{Atom, Term};

use crate::elixir_data::read;

trait Data: Serialize + DeserializeOwned + PartialEq + Debug + Clone {}
impl<T: Serialize + DeserializeOwned + PartialEq + Debug + Clone> Data for T {}

macro_rules! data {
    ($($item:item)*) => { $(#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)] $item)* };
}

struct_tag!(A = "Elixir.A.User");
struct_tag!(B = "Elixir.B.User");

data! {
    struct User<Tag: Default> { #[serde(default)] __struct__: Tag, id: u64 }
    struct Person { #[serde(default)] __struct__: A, id: u64 }
    struct Outer { #[serde(default)] __struct__: A, #[serde(flatten)] rest: View }
    struct View { id: u64 }
    #[serde(rename = "Elixir.A.User")]
    struct Renamed { id: u64 }

    struct Field<T> { v: T }
    struct Flat<T> { #[serde(flatten)] v: T }
    #[serde(tag = "t")]
    enum Internal<T> { V(T) }
    #[serde(tag = "__struct__")]
    enum ByModule<T> { #[serde(rename = "Elixir.A.User")] V(T) }
    #[serde(tag = "t", content = "v")]
    enum Adjacent<T> { V(T) }
    enum External<T> { V(T) }
    #[serde(untagged)]
    enum Either<L, R> { Left(L), Right(R) }
}

const A_USER: &str = "'__struct__' => 'Elixir.A.User', id => 7";
const B_USER: &str = "'__struct__' => 'Elixir.B.User', id => 7";

/// The behaviour of a type in one representation.
struct Outcome {
    mode: &'static str,
    reads: bool,
    writes: bool,
}

/// Tests whether `value` is read from, and written as, a map of `pairs` in each representation.
fn outcomes<T: Data>(value: &T, pairs: &str) -> Vec<Outcome> {
    macro_rules! table {
        ($($mode:literal: $value:expr => $template:literal,)*) => {
            vec![$({
                let text = $template.replace("..", pairs);
                Outcome {
                    mode: $mode,
                    reads: read(&text) == Ok($value),
                    writes: to_term(&$value) == Ok(Term::parse(&text).unwrap()),
                }
            }),*]
        };
    }
    let v = || value.clone();
    table! {
        "plain": v() => "#{..}",
        "field": Field { v: v() } => "#{v => #{..}}",
        "external": External::V(v()) => "{'V', #{..}}",
        "flattened": Flat { v: v() } => "#{..}",
        "flattened field": Flat { v: Field { v: v() } } => r#"#{<<"v">> => #{..}}"#,
        "internal": Internal::V(v()) => r#"#{t => <<"V">>, ..}"#,
        "internal field": Internal::V(Field { v: v() }) => r#"#{t => <<"V">>, v => #{..}}"#,
        "by module": ByModule::V(v()) => "#{..}",
        "adjacent": Adjacent::V(v()) => "#{t => 'V', v => #{..}}",
        "adjacent, tag last": Adjacent::V(v()) => "#{v => #{..}, t => 'V'}",
        "untagged": Either::<u8, _>::Right(v()) => "#{..}",
        "nested": Either::<u8, _>::Right(vec![Some(Internal::V(Field { v: (v(), v()) }))])
            => r#"[#{t => <<"V">>, v => {#{..}, #{..}}}]"#,
    }
}

/// Returns the representations that satisfy `filter`.
fn modes<T: Data>(value: &T, pairs: &str, filter: fn(&Outcome) -> bool) -> Vec<&'static str> {
    let outcomes = outcomes(value, pairs).into_iter();
    outcomes
        .filter(filter)
        .map(|outcome| outcome.mode)
        .collect()
}

const NONE: [&str; 0] = [];

fn parse<T: Data>(pairs: &str) -> T {
    read(&format!("#{{{pairs}}}")).unwrap()
}

#[test]
fn struct_tag_is_exact_in_every_mode() {
    fn check<T: Data>() {
        let value: T = parse(A_USER);
        assert_eq!(
            modes(&value, A_USER, |outcome| !outcome.reads),
            NONE,
            "{value:?}"
        );
        assert_eq!(
            modes(&value, A_USER, |outcome| !outcome.writes),
            NONE,
            "{value:?}"
        );
        assert_eq!(
            modes(&value, B_USER, |outcome| outcome.reads),
            NONE,
            "{value:?}"
        );
    }
    check::<User<A>>();
    check::<Person>();
    check::<Outer>();
}

#[test]
fn struct_tags_select_untagged_variant() {
    let fails = |outcome: &Outcome| !outcome.reads || !outcome.writes;
    // The later variant is named after the module, but its tag differs.
    let first = Either::<Person, User<B>>::Left(parse(A_USER));
    assert_eq!(modes(&first, A_USER, fails), NONE);
    // The outer enum of "by module" consumes the key before the inner one sees it.
    let second = Either::<User<B>, User<A>>::Right(parse(A_USER));
    assert_eq!(modes(&second, A_USER, fails), ["by module"]);
}

#[test]
fn identifier_need_not_match_module() {
    assert_eq!(
        modes(&Renamed { id: 7 }, A_USER, |outcome| !outcome.reads),
        NONE
    );
    assert_eq!(
        modes(&View { id: 7 }, A_USER, |outcome| !outcome.reads),
        NONE
    );
}

/// Pins the limit that docs/messages.md describes.
#[test]
fn rename_is_lost_behind_buffers() {
    let value = Renamed { id: 7 };
    assert_eq!(
        modes(&value, A_USER, |outcome| !outcome.writes),
        ["flattened"]
    );
    assert_eq!(
        modes(&value, B_USER, |outcome| !outcome.reads),
        [
            "plain",
            "field",
            "external",
            "by module",
            "adjacent",
            "adjacent, tag last"
        ]
    );
}

#[test]
fn untagged_enum_can_dispatch_on_shape() {
    data! {
        struct AdminUser { id: u64, level: u8 }
        struct Guest { id: String }
        struct User { id: u64 }
    }
    let admin = Either::<_, User>::Left(AdminUser { id: 7, level: 1 });
    let pairs = format!("{A_USER}, level => 1");
    assert_eq!(modes(&admin, &pairs, |outcome| !outcome.reads), NONE);
    let user = Either::<Guest, _>::Right(User { id: 7 });
    assert_eq!(modes(&user, A_USER, |outcome| !outcome.reads), NONE);
}

#[test]
fn struct_is_not_read_as_the_variant_of_another_module() {
    data! {
        struct Created { id: u64, note: Option<String> }
        struct Deleted { id: u64 }
        struct DeletedLater { id: u64, at: Option<u64> }
        struct Renamed { id: u64, name: String }
        struct CreatedEvent { id: u64 }
        struct DeletedEvent { id: u64 }
        struct UserDeleted { id: u64 }
        struct OrderDeleted { id: u64 }
        struct Removal { id: u64 }
        struct Labelled { id: String }
        struct Flattened { #[serde(flatten)] view: View }
        #[serde(untagged)]
        enum Event { Created { id: u64, note: Option<String> }, Deleted { id: u64 } }
    }
    fn event<T: Data>(module: &str) -> Result<T, String> {
        read(&format!("#{{'__struct__' => 'Elixir.{module}', id => 7}}"))
    }
    #[track_caller]
    fn refused<T: Data>(module: &str) {
        let error = event::<T>(module).unwrap_err();
        assert!(error.contains("struct_tag!"), "{error}");
    }
    refused::<Either<Created, Deleted>>("Deleted");
    refused::<Either<Created, Deleted>>("OrderDeleted");
    refused::<Either<DeletedLater, Deleted>>("Deleted");
    refused::<Either<CreatedEvent, DeletedEvent>>("Order.Deleted");
    refused::<Either<UserDeleted, OrderDeleted>>("Order.Deleted");
    refused::<Either<Flattened, Deleted>>("Deleted");
    refused::<Event>("Deleted");
    // Its own variant comes first, and fails.
    refused::<Either<Renamed, Deleted>>("Renamed");
    // No name tells, but only a name could select the second variant.
    refused::<Either<CreatedEvent, Removal>>("Deleted");

    event::<Either<Created, Deleted>>("Created").unwrap();
    event::<Either<Renamed, Deleted>>("Deleted").unwrap();
    event::<Either<CreatedEvent, DeletedEvent>>("Order.Created").unwrap();
    event::<Either<Removal, Labelled>>("Deleted").unwrap();
    event::<Either<Removal, Renamed>>("Deleted").unwrap();
    event::<Event>("Created").unwrap();

    // The first variant of the field fails, which says nothing about those of the struct.
    data! { struct Updated { id: Either<String, u64> } }
    refused::<Either<Updated, Deleted>>("Deleted");
    event::<Either<Updated, Deleted>>("Updated").unwrap();
}

#[test]
fn buffer_holds_any_number_of_structs() {
    let pairs: Vec<_> = (0..300).map(|i| format!("k{i} => #{{{A_USER}}}")).collect();
    let users: Flat<BTreeMap<Atom, Renamed>> = parse(&pairs.join(", "));
    assert_eq!(users.v.len(), 300);
}

#[test]
fn nil_reads_as_default_outside_buffers() {
    data! {
        struct Post {
            __struct__: A,
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            tags: Vec<String>,
        }
        struct Unbuffered(#[serde(with = "unbuffered")] Post);
    }
    let text = "#{'__struct__' => 'Elixir.A.User', tags => nil}";
    let post: Post = read(text).unwrap();
    assert_eq!(to_term(&post).unwrap(), Term::parse(text).unwrap());
    read::<Either<u8, Post>>(text).unwrap_err();
    read::<Flat<Option<Post>>>(text).unwrap_err();
    assert_eq!(read(text), Ok(Either::<u8, _>::Right(Unbuffered(post))));
}
