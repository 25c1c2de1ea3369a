//! The contract of a service: the functions and types from which `Tiebeam.RustService.Contract`
//! generates the Elixir module.

use std::pin::Pin;
use std::sync::Arc;

use super::invocation::{Invocation, Outcome};
use crate::term::{Atom, Term};

/// Version of the contract and of the call protocol.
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
        map([
            ("name", Term::atom(self.name)),
            ("doc", markdown(self.docs).into()),
            ("arguments", Term::List(arguments)),
            ("reply", self.reply.0.clone()),
            ("stream?", self.is_stream.into()),
        ])
    }
}

/// An Elixir type.
#[derive(Clone, Debug, PartialEq)]
pub struct Type(pub(super) Term);

impl Type {
    pub fn any() -> Self {
        Self::basic("term")
    }

    /// `term()`, for a type that does not implement `Deserialize`.
    pub(super) fn unknown(name: String) -> Self {
        Self::tagged("unknown", name.into())
    }

    /// A built-in type without parameters, or `string`.
    pub(super) fn basic(name: &'static str) -> Self {
        Self(Term::atom(name))
    }

    pub fn literal(atom: &'static str) -> Self {
        Atom::new(atom).map_or_else(|_| Self::any(), |atom| Self::tagged("literal", atom.into()))
    }

    pub fn list(element: Self) -> Self {
        Self::tagged("list", element.0)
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
        Self::tagged(
            "fields",
            Term::List(fields.into_iter().map(field_term).collect()),
        )
    }

    /// An Elixir struct, by the full name of its module.
    pub(super) fn structure(module: &'static str) -> Self {
        Self::tagged("struct", Term::atom(module))
    }

    fn nested(tag: &'static str, types: impl IntoIterator<Item = Self>) -> Self {
        Self::tagged(tag, Term::List(types.into_iter().map(|ty| ty.0).collect()))
    }

    fn tagged(tag: &'static str, content: Term) -> Self {
        Self(Term::tuple([Term::atom(tag), content]))
    }
}

fn field_term((name, ty): (&'static str, Type)) -> Term {
    Term::tuple([Term::atom(name), ty.0])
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
