//! Recognizes types by their syntax, for the decisions that the type system cannot make.

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::{GenericArgument, PathArguments, PathSegment, Type, TypeParamBound};

/// Removes parentheses, including the invisible ones that `macro_rules!` adds.
pub(crate) fn bare(ty: &Type) -> &Type {
    match ty {
        Type::Group(group) => bare(&group.elem),
        Type::Paren(paren) => bare(&paren.elem),
        ty => ty,
    }
}

pub(crate) fn is_unit(ty: &Type) -> bool {
    matches!(bare(ty), Type::Tuple(tuple) if tuple.elems.is_empty())
}

/// Whether the type contains `impl Trait`, and so cannot be named in an expression.
pub(crate) fn is_opaque(ty: &Type) -> bool {
    fn has_impl(tokens: TokenStream) -> bool {
        tokens.into_iter().any(|token| match token {
            TokenTree::Ident(ident) => ident == "impl",
            TokenTree::Group(group) => has_impl(group.stream()),
            _ => false,
        })
    }
    has_impl(ty.to_token_stream())
}

pub(crate) fn is_iterator(ty: &Type) -> bool {
    bound(ty, "Iterator").is_some()
}

/// Returns `T` of `Result<T, E>`, or of an alias such as `anyhow::Result<T>`.
pub(crate) fn success(ty: &Type) -> Option<&Type> {
    parameter(ty, "Result")
}

/// Returns the item type of `impl Stream<Item = T>`, `Pin<Box<dyn Stream<Item = T>>>` or
/// `BoxStream<T>`.
pub(crate) fn stream_item(ty: &Type) -> Option<&Type> {
    if let Some(stream) = bound(ty, "Stream") {
        return generics(stream).find_map(|generic| match generic {
            GenericArgument::AssocType(item) => Some(&item.ty),
            _ => None,
        });
    }
    let pointee = parameter(ty, "Pin").or_else(|| parameter(ty, "Box"));
    parameter(ty, "BoxStream").or_else(|| stream_item(pointee?))
}

/// Returns the first type parameter, if the type has this name.
pub(crate) fn parameter<'a>(ty: &'a Type, name: &str) -> Option<&'a Type> {
    let Type::Path(path) = bare(ty) else {
        return None;
    };
    let last = path.path.segments.last().filter(|it| it.ident == name)?;
    generics(last).find_map(|generic| match generic {
        GenericArgument::Type(ty) => Some(ty),
        _ => None,
    })
}

/// Finds a trait among the bounds of `impl Trait` or `dyn Trait`.
fn bound<'a>(ty: &'a Type, name: &str) -> Option<&'a PathSegment> {
    let bounds = match bare(ty) {
        Type::ImplTrait(opaque) => &opaque.bounds,
        Type::TraitObject(object) => &object.bounds,
        _ => return None,
    };
    bounds.iter().find_map(|bound| match bound {
        TypeParamBound::Trait(bound) => bound.path.segments.last().filter(|it| it.ident == name),
        _ => None,
    })
}

fn generics(segment: &PathSegment) -> impl Iterator<Item = &GenericArgument> {
    let generics = match &segment.arguments {
        PathArguments::AngleBracketed(generics) => Some(&generics.args),
        _ => None,
    };
    generics.into_iter().flatten()
}
