//! The contract of a service: the functions and types from which `Tiebeam.RustService.Contract`
//! generates the Elixir module.

use std::pin::Pin;
use std::sync::Arc;

use super::invocation::{Invocation, Outcome};
use crate::term::{Atom, Term};

/// Version of the contract.
pub(super) const VERSION: i64 = 2;

/// Decodes the arguments of a call, runs the method and encodes the result.
pub(super) type Handler<S> =
    fn(Arc<S>, Invocation) -> Pin<Box<dyn Future<Output = Outcome> + Send>>;

/// The exported `impl` block.
pub struct Definition<S> {
    pub name: &'static str,
    pub methods: Vec<Method<S>>,
}

/// An exported method.
pub struct Method<S> {
    pub name: &'static str,
    pub docs: &'static [&'static str],
    pub arguments: Vec<(&'static str, Type)>,
    /// The type of the reply, or of the items of a stream.
    pub reply: Type,
    pub is_stream: bool,
    /// Whether its handler calls `Invocation::blocking`.
    pub is_blocking: bool,
    pub handler: Handler<S>,
}

impl<S> Definition<S> {
    pub(super) fn to_term(&self) -> Term {
        let functions = self.methods.iter().map(Method::to_term).collect();
        map([
            ("version", VERSION.into()),
            ("name", self.name.into()),
            ("functions", Term::List(functions)),
        ])
    }
}

impl<S> Method<S> {
    fn to_term(&self) -> Term {
        let arguments = self.arguments.iter().cloned().map(field_term).collect();
        let with_handles = self.arguments.iter().filter(|(_, ty)| ty.may_hold_handle);
        let with_handles = with_handles.map(|(name, _)| Term::atom(name)).collect();
        map([
            ("name", Term::atom(self.name)),
            ("doc", markdown(self.docs).into()),
            ("arguments", Term::List(arguments)),
            ("handles", Term::List(with_handles)),
            ("reply", self.reply.term.clone()),
            ("stream?", self.is_stream.into()),
        ])
    }
}

/// An Elixir type.
#[derive(Clone, Debug, PartialEq)]
pub struct Type {
    pub(super) term: Term,
    /// Whether a value may contain a handle, for which callers must then search it.
    pub(super) may_hold_handle: bool,
}

impl Type {
    pub fn any() -> Self {
        Self::basic("term")
    }

    /// `term()`, for a type that does not implement `Deserialize`.
    pub(super) fn unknown(name: String) -> Self {
        Self::tagged("unknown", name.into(), true)
    }

    /// A built-in type without parameters, or `string`.
    pub(super) fn basic(name: &'static str) -> Self {
        Self {
            term: Term::atom(name),
            may_hold_handle: matches!(name, "term" | "map" | "keyword"),
        }
    }

    pub fn literal(atom: &'static str) -> Self {
        Atom::new(atom).map_or_else(
            |_| Self::any(),
            |atom| Self::tagged("literal", atom.into(), false),
        )
    }

    pub fn list(element: Self) -> Self {
        Self::tagged("list", element.term, element.may_hold_handle)
    }

    pub fn option(value: Self) -> Self {
        Self::union([value, Self::literal("nil")])
    }

    pub fn tuple(elements: impl IntoIterator<Item = Self>) -> Self {
        Self::nested("tuple", elements)
    }

    /// `{:ok, value} | {:error, error}`, with a bare atom in place of `()`.
    pub fn result(value: Self, error: Self) -> Self {
        let variant = |tag, value| match value == Self::literal("nil") {
            true => Self::literal(tag),
            false => Self::tuple([Self::literal(tag), value]),
        };
        Self::union([variant("ok", value), variant("error", error)])
    }

    pub(super) fn union(members: impl IntoIterator<Item = Self>) -> Self {
        Self::nested("union", members)
    }

    pub fn map(key: Self, value: Self) -> Self {
        Self::nested("map", [key, value])
    }

    /// A map with these atoms as keys.
    pub(super) fn fields(fields: impl IntoIterator<Item = (&'static str, Self)>) -> Self {
        let fields = Vec::from_iter(fields);
        let may_hold_handle = fields.iter().any(|(_, ty)| ty.may_hold_handle);
        let fields = fields.into_iter().map(field_term).collect();
        Self::tagged("fields", Term::List(fields), may_hold_handle)
    }

    /// An Elixir struct, by the full name of its module.
    pub(super) fn structure(module: &'static str, fields: impl IntoIterator<Item = Self>) -> Self {
        let may_hold_handle = module == "Elixir.Tiebeam.RustService.Handle"
            || fields.into_iter().any(|ty| ty.may_hold_handle);
        Self::tagged("struct", Term::atom(module), may_hold_handle)
    }

    fn nested(tag: &'static str, types: impl IntoIterator<Item = Self>) -> Self {
        let types = Vec::from_iter(types);
        let may_hold_handle = types.iter().any(|ty| ty.may_hold_handle);
        let types = types.into_iter().map(|ty| ty.term).collect();
        Self::tagged(tag, Term::List(types), may_hold_handle)
    }

    fn tagged(tag: &'static str, content: Term, may_hold_handle: bool) -> Self {
        Self {
            term: Term::tuple([Term::atom(tag), content]),
            may_hold_handle,
        }
    }
}

fn field_term((name, ty): (&'static str, Type)) -> Term {
    Term::tuple([Term::atom(name), ty.term])
}

fn map<const N: usize>(pairs: [(&'static str, Term); N]) -> Term {
    let pairs = pairs.map(|(key, value)| (Term::atom(key), value));
    Term::Map(pairs.into_iter().collect())
}

/// Joins the lines of a doc comment, without the space that follows `///`.
fn markdown(lines: &[&str]) -> String {
    let lines = lines
        .iter()
        .map(|line| line.strip_prefix(' ').unwrap_or(line));
    lines.collect::<Vec<_>>().join("\n")
}
