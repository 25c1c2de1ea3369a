//! Parses an `impl` block, and rejects methods that cannot be called from Elixir.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use syn::ext::IdentExt;
use syn::{Attribute, Error, Expr, FnArg, Ident, ImplItem, ImplItemFn, Item, LitStr, Meta, Pat};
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
    /// The name of the Elixir function.
    pub(crate) name: String,
    pub(crate) reads_ahead: bool,
    pub(crate) docs: Vec<Expr>,
    pub(crate) cfgs: Vec<Attribute>,
    pub(crate) is_async: bool,
    pub(crate) arguments: Vec<Argument>,
    pub(crate) output: Type,
}

impl Method {
    /// Methods with `cfg` attributes may exclude each other.
    fn collides_with(&self, other: &Self) -> bool {
        self.name == other.name && self.cfgs.is_empty() && other.cfgs.is_empty()
    }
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
                Ok(method) if methods.iter().any(|other| method.collides_with(other)) => {
                    let message = format!("two methods are exported as `{}`", method.name);
                    errors.push(Error::new_spanned(method.ident, message));
                }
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

/// Removes `#[service(..)]` from the methods. It works on tokens, which may have a syntax error.
pub(crate) fn without_attributes(item: TokenStream) -> TokenStream {
    let is_own = |group: &Group| {
        let path = group.stream().into_iter().next();
        group.delimiter() == Delimiter::Bracket
            && matches!(path, Some(TokenTree::Ident(ident)) if ident == "service")
    };
    let mut tokens: Vec<_> = item.into_iter().collect();
    if let Some(TokenTree::Group(body)) = tokens.last_mut() {
        let mut kept = Vec::new();
        for token in body.stream() {
            match (kept.last(), &token) {
                (Some(TokenTree::Punct(hash)), TokenTree::Group(group))
                    if hash.as_char() == '#' && is_own(group) =>
                {
                    kept.pop();
                }
                _ => kept.push(token),
            }
        }
        let span = body.span();
        *body = Group::new(body.delimiter(), kept.into_iter().collect());
        body.set_span(span);
    }
    tokens.into_iter().collect()
}

fn method(function: &ImplItemFn) -> Result<Method> {
    let signature = &function.sig;
    let Options { name, read_ahead } = options(function)?;
    check_signature(&name, signature)?;
    let output = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, ty) => types::with_static_lifetimes(ty),
    };
    if let Some(option) = &read_ahead {
        let value = types::success(&output).unwrap_or(&output);
        if types::iterator_item(value).is_none() && types::stream_item(value).is_none() {
            return reject(
                option,
                "`read_ahead` applies to a method that returns an iterator or a stream; remove it",
            );
        }
    }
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
        name,
        reads_ahead: read_ahead.is_some(),
        docs: docs(&function.attrs),
        cfgs: cfgs.cloned().collect(),
        is_async: signature.asyncness.is_some(),
        arguments: arguments.zip(1..).map(argument).collect::<Result<_>>()?,
        output,
    })
}

/// The options of `#[service(..)]` on a method.
struct Options {
    /// Defaults to the method's own name.
    name: String,
    read_ahead: Option<syn::Path>,
}

fn options(function: &ImplItemFn) -> Result<Options> {
    let mut name = function.sig.ident.unraw().to_string();
    let mut read_ahead = None;
    let attributes = function.attrs.iter();
    for attribute in attributes.filter(|attribute| attribute.path().is_ident("service")) {
        attribute.parse_nested_meta(|meta| {
            if meta.path.is_ident("read_ahead") {
                read_ahead = Some(meta.path);
                return Ok(());
            }
            if !meta.path.is_ident("name") {
                return Err(meta.error("unknown option; expected `name = \"..\"` or `read_ahead`"));
            }
            let literal: LitStr = meta.value()?.parse()?;
            name = literal.value();
            let stem = name.strip_suffix(['?', '!']).unwrap_or(&name);
            let is_valid = name.len() <= 255
                && stem.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
                && stem.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            match is_valid {
                true => Ok(()),
                false => reject(
                    literal,
                    "invalid function name; use snake_case, optionally followed by `?` or `!`",
                ),
            }
        })?;
    }
    Ok(Options { name, read_ahead })
}

fn check_signature(name: &str, signature: &Signature) -> Result<()> {
    if RESERVED.contains(&name) {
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
