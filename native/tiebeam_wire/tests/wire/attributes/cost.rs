//! Large, deep and varied input behind attributes: it is read rightly in few passes, or refused.

use std::cell::Cell;

use super::*;

thread_local! {
    static READS: Cell<usize> = const { Cell::new(0) };
}

/// A number that counts how often it is read.
#[derive(Serialize, PartialEq, Debug, Clone)]
struct Counted(u8);

impl<'de> Deserialize<'de> for Counted {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        READS.set(READS.get() + 1);
        u8::deserialize(deserializer).map(Self)
    }
}

/// Returns whether a term is accepted, and how many numbers were read to find out.
fn count<T: Data>(text: &str) -> (Result<(), String>, usize) {
    READS.set(0);
    let value = from_bytes::<T>(&to_vec(&term(text)).unwrap());
    (
        value.map(drop).map_err(|error| error.message()),
        READS.get(),
    )
}

fn list(len: usize, element: impl Fn(usize) -> String) -> String {
    format!("[{}]", (0..len).map(element).collect::<Vec<_>>().join(","))
}

fn nest(depth: usize, open: &str, inner: &str, close: &str) -> String {
    format!("{}{inner}{}", open.repeat(depth), close.repeat(depth))
}

#[test]
fn large_buffers_are_read_in_few_passes() {
    let item = |index: u32| match index % 3 {
        0 => Either::Left(Internal::A {
            v: Ok::<_, Atom>(vec![Shape::Line(1, 2), Shape::Dot]),
        }),
        1 => Either::Left(Internal::A {
            v: Err(Atom::new(&format!("e{index}")).unwrap()),
        }),
        _ => Either::Right(Term::tuple([Term::atom("other"), index.into()])),
    };
    let items = (0..1_500).map(|index| (format!("k{index}"), item(index)));
    let value = Flat {
        inner: items.collect::<BTreeMap<_, _>>(),
    };
    assert_eq!(from_term(&to_term(&value).unwrap()), Ok(value));
}

#[test]
fn long_list_is_read_a_few_times() {
    type Row = (Counted, Shape, Vec<Atom>, IpAddr, Profile);
    let rows = list(1_000, |_| {
        "{1, {line, 1, 2}, [a], {10, 0, 0, 1}, #{age => 1}}".into()
    });
    let (value, reads) = count::<Internal<Vec<Row>>>(&format!("#{{t => a, v => {rows}}}"));
    assert_eq!(value, Ok(()));
    assert!(reads < 4_000, "{reads}");
}

#[test]
fn late_element_is_read_by_its_own_variant() {
    data! {
        #[serde(tag = "t", rename_all = "snake_case")]
        enum Item { Pair { v: (String, String) }, List { v: Vec<String> } }
    }
    let tag = |index| if index < 199 { "pair" } else { "list" };
    let items = list(200, |index| {
        format!("#{{t => <<\"{}\">>, v => {{a, b}}}}", tag(index))
    });
    let error = read::<Internal<Vec<Item>>>(&term(&format!("#{{t => a, v => {items}}}")));
    assert_eq!(
        error.unwrap_err(),
        "invalid type: a tuple, expected a sequence"
    );
}

#[test]
fn varied_input_is_refused_after_a_bounded_number_of_passes() {
    type Items = Internal<Vec<(Counted, Either<Profile, Term>)>>;
    let items = list(1_000, |index| format!("{{1, #{{k{index} => a}}}}"));
    let (value, reads) = count::<Items>(&format!("#{{t => a, v => {items}}}"));
    assert!(value.unwrap_err().contains("this deep or varied"));
    assert!(reads < 100_000, "{reads}");
}

#[test]
fn each_level_of_a_recursive_value_adds_a_few_passes() {
    data! { struct Tree { children: Vec<Tree>, id: Counted, #[serde(flatten)] rest: Field<Shape> } }
    let tree = nest(20, "#{id => 1, v => dot, children => [", "", "]}");
    let (value, reads) = count::<Tree>(&tree);
    assert_eq!(value, Ok(()));
    assert!(reads < 20 * 20 * 2, "{reads}");
}

#[test]
fn nested_reads_share_the_depth_limit() {
    data! {
        #[serde(untagged)]
        enum Tree { Node(#[serde(with = "tiebeam_wire::value::unbuffered")] Vec<Tree>), Leaf(u8) }
    }
    assert_eq!(count::<Tree>(&nest(20, "[", "1", "]")).0, Ok(()));
    count::<Tree>(&nest(200, "[", "1", "]")).0.unwrap_err();
}
