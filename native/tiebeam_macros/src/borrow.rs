//! Borrowed arguments: each is decoded as an owned value, which the method then borrows.

use proc_macro2::TokenStream;
use quote::quote;
use syn::spanned::Spanned;
use syn::{Error, Result, Type, TypeReference, parse_quote_spanned};

use crate::types;

/// How an argument is decoded.
pub(crate) struct Storage {
    pub(crate) ty: Type,
    /// Converts `__owned`, a reference to the decoded value, to the argument. `None` if the method
    /// takes the value itself.
    pub(crate) borrow: Option<TokenStream>,
}

pub(crate) fn storage(ty: &Type) -> Result<Storage> {
    let span = ty.span();
    let (ty, borrow) = if !types::has_reference(ty) {
        (types::with_static_lifetimes(ty), None)
    } else if let Type::Reference(reference) = types::bare(ty) {
        return referent(reference);
    } else if let Some(inner) = types::parameter(ty, "Option") {
        let Storage { ty, borrow } = element(inner)?;
        let borrow = quote!(__owned.as_ref().map(|__owned| #borrow));
        (
            parse_quote_spanned!(span=> ::std::option::Option<#ty>),
            Some(borrow),
        )
    } else if let Some(inner) = types::parameter(ty, "Vec") {
        return list(inner);
    } else {
        return Err(unsupported(ty));
    };
    Ok(Storage { ty, borrow })
}

fn referent(reference: &TypeReference) -> Result<Storage> {
    let span = reference.span();
    let is_static = reference
        .lifetime
        .as_ref()
        .is_some_and(|lifetime| lifetime.ident == "static");
    if is_static || reference.mutability.is_some() {
        let message = "an argument cannot be `&mut` or `&'static`; use `&T`, or an owned type";
        return Err(Error::new_spanned(reference, message));
    }
    let deref = quote!(&**__owned);
    let (ty, borrow) = match types::bare(&reference.elem) {
        ty if types::is_named(ty, "str") => {
            (parse_quote_spanned!(span=> ::std::string::String), deref)
        }
        // `Path` may be the standard library's, or a type of the service.
        ty if types::is_named(ty, "Path") => {
            (parse_quote_spanned!(span=> ::std::boxed::Box<#ty>), deref)
        }
        Type::Slice(slice) if types::is_named(&slice.elem, "u8") => {
            (parse_quote_spanned!(span=> __tiebeam::Binary), deref)
        }
        Type::Slice(slice) => match list(&slice.elem)? {
            Storage { ty, borrow: None } => (ty, deref),
            Storage { ty, borrow } => (ty, quote!(&#borrow)),
        },
        ty if types::has_reference(ty) || matches!(ty, Type::TraitObject(_)) => {
            return Err(unsupported(ty));
        }
        ty => (types::with_static_lifetimes(ty), quote!(__owned)),
    };
    let borrow = Some(borrow);
    Ok(Storage { ty, borrow })
}

fn list(inner: &Type) -> Result<Storage> {
    let Storage { ty, borrow } = element(inner)?;
    let borrow = borrow.map(
        |borrow| quote!(__owned.iter().map(|__owned| #borrow).collect::<::std::vec::Vec<_>>()),
    );
    let ty = parse_quote_spanned!(inner.span()=> ::std::vec::Vec<#ty>);
    Ok(Storage { ty, borrow })
}

/// Inside a container, nothing could own the references of a type such as `&[&str]`.
fn element(ty: &Type) -> Result<Storage> {
    match types::bare(ty) {
        Type::Reference(reference) if types::has_reference(&reference.elem) => Err(unsupported(ty)),
        _ => storage(ty),
    }
}

fn unsupported(ty: &Type) -> Error {
    let message = "this argument cannot be borrowed; use an owned type such as `String`, `Binary` \
                   or `Vec<T>`";
    Error::new_spanned(ty, message)
}
