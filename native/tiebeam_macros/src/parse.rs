//! Parses an `impl` block, and rejects methods that cannot be called from Elixir.

use proc_macro2::TokenStream;
use syn::ext::IdentExt;
use syn::{Attribute, Error, Expr, FnArg, Ident, ImplItem, ImplItemFn, Item, Meta, Pat};
use syn::{PatType, Result, ReturnType, Signature, Type, parse_quote};

use crate::borrow::{self, Storage};
use crate::types;

/// Functions that the generated Elixir module defines itself.
const RESERVED: [&str; 3] = ["child_spec", "module_info", "start_link"];

/// The names and arities with which Elixir cannot define a function.
const SPECIAL_FORMS: [(&str, &[usize]); 4] = [
    ("__info__", &[0, 1]),
    ("unquote", &[0, 1]),
    ("unquote_splicing", &[0, 1]),
    ("when", &[1]),
];

pub(crate) struct Service {
    pub(crate) ty: Type,
    pub(crate) methods: Vec<Method>,
}

pub(crate) struct Method {
    pub(crate) ident: Ident,
    pub(crate) docs: Vec<Expr>,
    pub(crate) cfgs: Vec<Attribute>,
    pub(crate) is_async: bool,
    pub(crate) arguments: Vec<Argument>,
    pub(crate) output: Type,
}

pub(crate) struct Argument {
    pub(crate) name: String,
    pub(crate) storage: Storage,
}

pub(crate) fn service(arguments: TokenStream, item: TokenStream) -> Result<Service> {
    if !arguments.is_empty() {
        return reject(arguments, "#[service] takes no arguments");
    }
    let Item::Impl(block) = syn::parse2(item)? else {
        return Err(Error::new(
            proc_macro2::Span::call_site(),
            "#[service] applies to an `impl` block; move it to the block with the methods to \
             export",
        ));
    };
    if let Some((path, _)) = &block.trait_ {
        return reject(
            path,
            "#[service] cannot export a trait implementation; use a plain `impl` block",
        );
    }
    if !block.generics.params.is_empty() {
        return reject(
            &block.generics,
            "a service cannot be generic; write the `impl` block for a concrete type",
        );
    }
    let mut methods = Vec::new();
    let mut errors = Vec::new();
    for item in &block.items {
        // Constructors and other associated functions are not exported.
        if let ImplItem::Fn(function) = item
            && function.sig.receiver().is_some()
        {
            match method(function) {
                Ok(method) => methods.push(method),
                Err(error) => errors.push(error),
            }
        }
    }
    let combined = errors.into_iter().reduce(|mut all, error| {
        all.combine(error);
        all
    });
    match combined {
        Some(errors) => Err(errors),
        None => Ok(Service {
            ty: *block.self_ty,
            methods,
        }),
    }
}

fn method(function: &ImplItemFn) -> Result<Method> {
    let signature = &function.sig;
    check_signature(signature)?;
    let output = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, ty) => types::with_static_lifetimes(ty),
    };
    let arguments = signature.inputs.iter().filter_map(|input| match input {
        FnArg::Typed(typed) => Some(typed),
        FnArg::Receiver(_) => None,
    });
    let cfgs = function
        .attrs
        .iter()
        .filter(|attribute| attribute.path().is_ident("cfg"));
    Ok(Method {
        ident: signature.ident.clone(),
        docs: docs(&function.attrs),
        cfgs: cfgs.cloned().collect(),
        is_async: signature.asyncness.is_some(),
        arguments: arguments.zip(1..).map(argument).collect::<Result<_>>()?,
        output,
    })
}

fn check_signature(signature: &Signature) -> Result<()> {
    let name = signature.ident.unraw().to_string();
    if RESERVED.contains(&name.as_str()) {
        let message = format!("`{name}` is a function of the Elixir module; rename the method");
        return reject(&signature.ident, &message);
    }
    let arity = signature.inputs.len() - 1;
    if SPECIAL_FORMS
        .iter()
        .any(|attribute| attribute.0 == name && attribute.1.contains(&arity))
    {
        let message = format!("`{name}` is reserved in Elixir; rename the method");
        return reject(&signature.ident, &message);
    }
    let generics = &signature.generics;
    match signature.receiver() {
        Some(receiver) if !matches!(receiver.kind, syn::ReceiverKind::Reference(_, _, None)) => {
            reject(
                receiver,
                "a service method must take `&self`, because calls run concurrently; keep mutable \
                 state in a `Mutex`",
            )
        }
        _ if generics.params.len() > generics.lifetimes().count() => reject(
            generics,
            "a service method cannot be generic; use concrete types, or `Term` for any value",
        ),
        _ if matches!(signature.safety, syn::Safety::Unsafe(_)) => reject(
            &signature.safety,
            "a service method cannot be `unsafe`, because any caller can invoke it",
        ),
        _ => Ok(()),
    }
}

fn argument((typed, position): (&PatType, usize)) -> Result<Argument> {
    if types::is_opaque(&typed.ty) {
        return reject(
            &typed.ty,
            "an argument cannot be `impl Trait`; use a concrete type, or `Term` for any value",
        );
    }
    let name = match &*typed.pat {
        Pat::Ident(pattern) => pattern.ident.unraw().to_string(),
        _ => String::new(),
    };
    // Elixir warns when a variable with a leading underscore is used.
    let name = match name.trim_start_matches('_') {
        "" => format!("arg{position}"),
        name => name.to_owned(),
    };
    let storage = borrow::storage(&typed.ty)?;
    Ok(Argument { name, storage })
}

/// Returns the lines of a doc comment. Each may be any expression, such as `include_str!`.
fn docs(attributes: &[Attribute]) -> Vec<Expr> {
    let lines = attributes
        .iter()
        .filter_map(|attribute| match &attribute.meta {
            Meta::NameValue(pair) if pair.path.is_ident("doc") => Some(pair.value.clone()),
            _ => None,
        });
    lines.collect()
}

fn reject<T>(tokens: impl quote::ToTokens, message: &str) -> Result<T> {
    Err(Error::new_spanned(tokens, message))
}
