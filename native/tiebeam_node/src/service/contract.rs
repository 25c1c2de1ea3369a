//! The contract of a service: the functions and types from which `Tiebeam.RustService.Contract`
//! generates the Elixir module.

pub(super) mod probe;
#[allow(missing_docs, reason = "public only for generated code")]
pub(super) mod specialization;

use std::pin::Pin;
use std::sync::Arc;

use tiebeam_wire::value::RowPlan;

use super::invocation::{Invocation, Outcome};
use crate::term::{Atom, Term};

/// Version of the contract.
pub(crate) const VERSION: i64 = 2;

/// Decodes the arguments of a call, runs the method and encodes the result.
pub(crate) type Handler<S> =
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
    /// Whether callers may demand items that they never read.
    pub reads_ahead: bool,
    /// Whether its handler calls `Invocation::blocking`.
    pub is_blocking: bool,
    pub handler: Handler<S>,
}

impl<S> Definition<S> {
    pub(crate) fn to_term(&self) -> Term {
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
        let mut pairs = vec![
            ("name", Term::atom(self.name)),
            ("doc", markdown(self.docs).into()),
            ("arguments", Term::List(arguments)),
            ("handles", Term::List(with_handles)),
            ("reply", self.reply.term.clone()),
            ("stream?", self.is_stream.into()),
        ];
        pairs.extend(self.reads_ahead.then(|| ("read_ahead?", true.into())));
        pairs.extend(self.plans().map(|plans| ("plans", plans)));
        if !self.is_stream && !self.reply.shapes.is_empty() {
            pairs.push(("shapes", Term::List(self.reply.shapes.clone())));
        }
        map(pairs)
    }

    /// Returns the plan of each argument, if any may have rows.
    fn plans(&self) -> Option<Term> {
        let plans = self.arguments.iter().map(|(_, ty)| ty.plan.as_ref());
        let has_rows = !self.is_stream && plans.clone().any(|plan| plan.is_some());
        has_rows.then(|| Term::List(plans.map(plan_term).collect()))
    }
}

/// Returns `{:plans, [{function, plans}]}`. The VM sends rows only if its contract has the same.
pub(crate) fn plans<'a, S: 'a>(methods: impl Iterator<Item = &'a Method<S>>) -> Term {
    let plans = methods.filter_map(|it| Some(Term::tuple([Term::atom(it.name), it.plans()?])));
    Term::tuple([Term::atom("plans"), Term::List(plans.collect())])
}

/// Returns a plan as `Tiebeam.RustService.Rows.Compiler` reads it.
fn plan_term(plan: Option<&RowPlan>) -> Term {
    plan.map_or(Term::atom("nil"), |plan| {
        let fields = plan.fields.iter();
        let fields =
            fields.map(|(key, plan)| Term::tuple([Term::atom(key), plan_term(plan.as_ref())]));
        let module = Term::List(Vec::from_iter(module(plan.name)));
        Term::tuple([
            (plan.lists as u64).into(),
            module,
            Term::List(fields.collect()),
        ])
    })
}

/// Returns the module that a serde name stands for.
fn module(name: &'static str) -> Option<Term> {
    name.starts_with("Elixir.").then(|| Term::atom(name))
}

/// An Elixir type.
#[derive(Clone, Debug, PartialEq)]
pub struct Type {
    pub(crate) term: Term,
    /// Whether a value may contain a handle, for which callers must then search it.
    pub(crate) may_hold_handle: bool,
    /// Where an argument may have rows.
    pub(crate) plan: Option<RowPlan>,
    /// The structs that a reply is likely to have, as `{[module] | [], keys}`.
    shapes: Vec<Term>,
}

impl Type {
    pub fn any() -> Self {
        Self::basic("term")
    }

    /// `term()`, for a type that does not implement `Deserialize`.
    pub(crate) fn unknown(name: String) -> Self {
        Self::tagged("unknown", name.into(), true)
    }

    /// A built-in type without parameters, or `string`.
    pub(crate) fn basic(name: &'static str) -> Self {
        Self::new(Term::atom(name), matches!(name, "term" | "map" | "keyword"))
    }

    pub fn literal(atom: &'static str) -> Self {
        Atom::new(atom).map_or_else(
            |_| Self::any(),
            |atom| Self::tagged("literal", atom.into(), false),
        )
    }

    pub fn list(element: Self) -> Self {
        Self {
            term: Term::tuple([Term::atom("list"), element.term]),
            plan: element.plan.map(RowPlan::in_list),
            ..element
        }
    }

    pub fn option(value: Self) -> Self {
        Self {
            plan: value.plan.clone(),
            ..Self::union([value, Self::literal("nil")])
        }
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

    pub(crate) fn union(members: impl IntoIterator<Item = Self>) -> Self {
        Self::nested("union", members)
    }

    pub fn map(key: Self, value: Self) -> Self {
        Self::nested("map", [key, value])
    }

    /// An Elixir struct if the serde name is a module, and otherwise a map with atoms as keys.
    pub(crate) fn structure(
        name: &'static str,
        keys: &[&'static str],
        field: impl Fn(usize) -> Self,
    ) -> Self {
        let types = Vec::from_iter((0..keys.len()).map(field));
        let fields = || keys.iter().copied().zip(types.iter().cloned());
        let mut ty = match module(name) {
            Some(module) => Self::around("struct", module, &types),
            None => Self::around(
                "fields",
                Term::List(fields().map(field_term).collect()),
                &types,
            ),
        };
        if name == "Elixir.Tiebeam.RustService.Handle" {
            ty.may_hold_handle = true;
        } else if (0..keys.len()).all(|index| !keys[..index].contains(&keys[index])) {
            let plans = fields().map(|(key, ty)| (key, ty.plan));
            ty.plan = Some(RowPlan::new(name, plans.collect()));
            let keys = keys.iter().copied().filter(|key| *key != "__struct__");
            let shape = [Vec::from_iter(module(name)), keys.map(Term::atom).collect()];
            ty.shapes.push(Term::tuple(shape.map(Term::List)));
        }
        ty
    }

    fn nested(tag: &'static str, types: impl IntoIterator<Item = Self>) -> Self {
        let types = Vec::from_iter(types);
        let terms = types.iter().map(|ty| ty.term.clone()).collect();
        Self::around(tag, Term::List(terms), &types)
    }

    /// A type whose values contain those of `parts`.
    fn around(tag: &'static str, content: Term, parts: &[Self]) -> Self {
        let mut ty = Self::tagged(tag, content, parts.iter().any(|ty| ty.may_hold_handle));
        for shape in parts.iter().flat_map(|part| &part.shapes) {
            if !ty.shapes.contains(shape) {
                ty.shapes.push(shape.clone());
            }
        }
        ty
    }

    fn tagged(tag: &'static str, content: Term, may_hold_handle: bool) -> Self {
        Self::new(Term::tuple([Term::atom(tag), content]), may_hold_handle)
    }

    fn new(term: Term, may_hold_handle: bool) -> Self {
        Self {
            term,
            may_hold_handle,
            plan: None,
            shapes: Vec::new(),
        }
    }
}

fn field_term((name, ty): (&'static str, Type)) -> Term {
    Term::tuple([Term::atom(name), ty.term])
}

fn map(pairs: impl IntoIterator<Item = (&'static str, Term)>) -> Term {
    let pairs = pairs
        .into_iter()
        .map(|(key, value)| (Term::atom(key), value));
    Term::Map(pairs.collect())
}

/// Joins the lines of a doc comment, without the space that follows `///`.
fn markdown(lines: &[&str]) -> String {
    let lines = lines
        .iter()
        .map(|line| line.strip_prefix(' ').unwrap_or(line));
    lines.collect::<Vec<_>>().join("\n")
}
