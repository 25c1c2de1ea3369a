//! Recognizes types by their syntax, for the decisions that the type system cannot make.

use proc_macro2::{Group, Ident, TokenStream, TokenTree};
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
    contains(ty.to_token_stream(), "impl")
}

/// Whether a value of the type would borrow from its term. That of a `Handle` is not decoded.
pub(crate) fn has_reference(ty: &Type) -> bool {
    match bare(ty) {
        Type::Reference(_) => true,
        Type::Array(array) => has_reference(&array.elem),
        Type::Slice(slice) => has_reference(&slice.elem),
        Type::Tuple(tuple) => tuple.elems.iter().any(has_reference),
        Type::Path(path) if !is_named(ty, "Handle") => {
            let mut generics = path.path.segments.iter().flat_map(generics);
            generics
                .any(|segment| matches!(segment, GenericArgument::Type(ty) if has_reference(ty)))
        }
        _ => false,
    }
}

fn contains(tokens: TokenStream, text: &str) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Group(group) => contains(group.stream(), text),
        token => token.to_string() == text,
    })
}

pub(crate) fn is_named(ty: &Type, name: &str) -> bool {
    named(ty, name).is_some()
}

/// Replaces each lifetime with `'static`, so that the type can be named outside its method.
pub(crate) fn with_static_lifetimes(ty: &Type) -> Type {
    fn replace(tokens: TokenStream) -> TokenStream {
        let mut is_lifetime = false;
        let tokens = tokens.into_iter().map(|token| {
            let is_quote = matches!(&token, TokenTree::Punct(segment) if segment.as_char() == '\'');
            match (std::mem::replace(&mut is_lifetime, is_quote), token) {
                (true, token) => Ident::new("static", token.span()).into(),
                (_, TokenTree::Group(group)) => {
                    let mut replaced = Group::new(group.delimiter(), replace(group.stream()));
                    replaced.set_span(group.span());
                    replaced.into()
                }
                (_, token) => token,
            }
        });
        tokens.collect()
    }
    // `for<'a>` declares its own lifetime.
    if contains(ty.to_token_stream(), "for") {
        return ty.clone();
    }
    syn::parse2(replace(ty.to_token_stream())).unwrap_or_else(|_| ty.clone())
}

/// Returns the item type of `impl Iterator<Item = T>` or `Box<dyn Iterator<Item = T>>`.
pub(crate) fn iterator_item(ty: &Type) -> Option<&Type> {
    let ty = parameter(ty, "Box").unwrap_or(ty);
    [
        "Iterator",
        "DoubleEndedIterator",
        "ExactSizeIterator",
        "FusedIterator",
    ]
    .into_iter()
    .find_map(|name| item(bound(ty, name)?))
}

/// Returns `T` of `Result<T, E>`, or of an alias such as `anyhow::Result<T>`.
pub(crate) fn success(ty: &Type) -> Option<&Type> {
    parameter(ty, "Result")
}

/// Returns the item type of `impl Stream<Item = T>`, `Pin<Box<dyn Stream<Item = T>>>` or
/// `BoxStream<T>`.
pub(crate) fn stream_item(ty: &Type) -> Option<&Type> {
    if let Some(stream) = bound(ty, "Stream") {
        return item(stream);
    }
    let pointee = parameter(ty, "Pin").or_else(|| parameter(ty, "Box"));
    parameter(ty, "BoxStream").or_else(|| stream_item(pointee?))
}

/// Returns the first type parameter, if the type has this name.
pub(crate) fn parameter<'a>(ty: &'a Type, name: &str) -> Option<&'a Type> {
    parameters(ty, name).next()
}

/// Returns the type parameters, if the type has this name.
pub(crate) fn parameters<'a>(ty: &'a Type, name: &str) -> impl Iterator<Item = &'a Type> {
    let generics = named(ty, name).into_iter().flat_map(generics);
    generics.filter_map(|generic| match generic {
        GenericArgument::Type(ty) => Some(ty),
        _ => None,
    })
}

fn named<'a>(ty: &'a Type, name: &str) -> Option<&'a PathSegment> {
    let Type::Path(path) = bare(ty) else {
        return None;
    };
    path.path
        .segments
        .last()
        .filter(|segment| segment.ident == name)
}

fn item(bound: &PathSegment) -> Option<&Type> {
    generics(bound).find_map(|generic| match generic {
        GenericArgument::AssocType(item) => Some(&item.ty),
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
        TypeParamBound::Trait(bound) => bound
            .path
            .segments
            .last()
            .filter(|segment| segment.ident == name),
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
