//! Generates the implementation of `Interface`: a contract entry and a handler for each method.
//! The items that it names are in `tiebeam_node::service::__private`.

use proc_macro2::{Delimiter, Group, Span, TokenStream, TokenTree};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Ident, Item, Type, parse_quote};

use crate::parse::{Method, Service};
use crate::types;

pub(crate) fn service(service: &Service) -> TokenStream {
    let Service { ty, methods } = service;
    let methods = methods.iter().map(method);
    quote! {
        #[automatically_derived]
        impl ::tiebeam_node::service::Interface for #ty {
            #[allow(unused, deprecated, clippy::all, clippy::pedantic)]
            fn definition() -> ::tiebeam_node::service::__private::Definition<Self> {
                use ::tiebeam_node::service::__private::{self as __tiebeam, traits::*};
                __tiebeam::Definition {
                    name: ::std::env!("CARGO_CRATE_NAME"),
                    methods: ::std::vec![#(#methods),*],
                }
            }
        }
    }
}

/// Implements `Interface` for a rejected item, so that `run` causes no further errors.
pub(crate) fn stub(item: TokenStream) -> Option<TokenStream> {
    let mut tokens: Vec<_> = item.into_iter().collect();
    // The body may have a syntax error.
    if let Some(TokenTree::Group(body)) = tokens.last_mut() {
        *body = Group::new(Delimiter::Brace, TokenStream::new());
    }
    let (ty, mut generics): (Type, _) = match syn::parse2(tokens.into_iter().collect()).ok()? {
        Item::Impl(block) => (*block.self_ty, block.generics),
        Item::Struct(item) => {
            let (ident, arguments) = (&item.ident, item.generics.split_for_impl().1);
            (parse_quote!(#ident #arguments), item.generics)
        }
        _ => return None,
    };
    let bound = parse_quote!(Self: ::std::marker::Send + ::std::marker::Sync + 'static);
    generics.make_where_clause().predicates.push(bound);
    let (parameters, _, bounds) = generics.split_for_impl();
    Some(quote! {
        impl #parameters ::tiebeam_node::service::Interface for #ty #bounds {
            fn definition() -> ::tiebeam_node::service::__private::Definition<Self> {
                ::std::unreachable!()
            }
        }
    })
}

fn method(method: &Method) -> TokenStream {
    let Method {
        name,
        docs,
        cfgs,
        reads_ahead,
        ..
    } = method;
    let arguments = method.arguments.iter().map(|argument| {
        let (name, ty) = (&argument.name, describe(&argument.storage.ty));
        quote!((#name, #ty))
    });
    let value = types::success(&method.output).unwrap_or(&method.output);
    let iterator_item = types::iterator_item(value);
    let item = iterator_item.or_else(|| types::stream_item(value));
    let is_stream = item.is_some();
    let is_blocking = !is_stream && !method.is_async;
    let reply = match item {
        Some(item) => describe_reply(item),
        None if types::is_unit(&method.output) => quote!(__tiebeam::Type::literal("ok")),
        None => describe_reply(&method.output),
    };
    let handler = handler(method, is_stream, iterator_item.is_some());
    quote! {
        #(#cfgs)*
        __tiebeam::Method {
            name: #name,
            docs: &[#(#docs),*],
            arguments: ::std::vec![#(#arguments),*],
            reply: #reply,
            is_stream: #is_stream,
            reads_ahead: #reads_ahead,
            is_blocking: #is_blocking,
            handler: #handler,
        }
    }
}

/// Generates the closure that decodes the arguments, calls the method and encodes its result. The
/// spans make the compiler report a missing trait at the type that lacks it.
fn handler(method: &Method, is_stream: bool, is_iterator: bool) -> TokenStream {
    let Method { ident, output, .. } = method;
    let variables: Vec<_> = (0..method.arguments.len())
        .map(|index| Ident::new(&format!("__argument{index}"), Span::call_site()))
        .collect();
    let decode = method.arguments.iter().map(|argument| {
        let (name, ty) = (&argument.name, &argument.storage.ty);
        quote_spanned!(ty.span()=> __call.argument::<#ty>(#name)?)
    });
    let borrows = method
        .arguments
        .iter()
        .zip(&variables)
        .filter_map(|(argument, variable)| {
            let borrow = argument.storage.borrow.as_ref()?;
            Some(quote!(let __owned = &#variable; let #variable = #borrow;))
        });
    let borrow = quote!(#(#borrows)*);
    let invoke = quote!(Self::#ident(&*__service, #(#variables),*));
    let invoke = match (method.is_async, is_iterator) {
        (true, _) => quote!(#invoke.await),
        (false, true) => quote!({
            let __permit = __call.reserve_iterator().await;
            __tiebeam::blocking(|| #invoke)
        }),
        (false, false) => invoke,
    };
    let encode = quote_spanned! {output.span()=> {
        let __type = __tiebeam::Of::value(&__value);
        let __outcome = (&&&__type).encoder().encode(&__value);
        (&&__type).drop_reply(__value, &__outcome);
        __outcome
    }};
    let reply = match types::is_unit(output) {
        true => quote!({ #borrow #invoke; __tiebeam::unit() }),
        false => quote!({ #borrow let __value = #invoke; #encode }),
    };
    let source = match types::success(output) {
        Some(_) => quote! {
            match #invoke {
                ::std::result::Result::Ok(__stream) => __stream,
                ::std::result::Result::Err(__error) => {
                    let __value = ::std::result::Result::<(), _>::Err(__error);
                    let __error = #encode?.into_term()?;
                    return ::std::result::Result::Err(__tiebeam::Failure::Returned(__error));
                }
            }
        },
        None => invoke,
    };
    let body = match (is_stream, method.is_async) {
        (true, _) if is_iterator => quote_spanned! {output.span()=>
            #borrow
            let __items = {
                let __iterator = #source;
                __tiebeam::encoded(__iterator, |__value| #encode)
            };
            let __outcome = __call.iterate(__items).await;
            __outcome
        },
        (true, _) => quote! {
            #borrow
            let __stream = #source;
            let __outcome = __call.stream(__stream, |__value| #encode).await;
            __outcome
        },
        (false, true) => reply,
        (false, false) => quote!(__call.blocking(move || #reply).await),
    };
    // A method that waits for a thread reports its start when it has one.
    let start =
        (method.is_async || (is_stream && !is_iterator)).then(|| quote!(__call.report_start();));
    quote_spanned! {ident.span()=>
        |__service: ::std::sync::Arc<Self>, mut __call: __tiebeam::Invocation| {
            ::std::boxed::Box::pin(async move {
                #(let #variables = #decode;)*
                #start
                #body
            })
        }
    }
}

/// Generates the Elixir type of a reply or a stream item.
fn describe_reply(ty: &Type) -> TokenStream {
    let Some(success) = types::success(ty) else {
        return describe(ty);
    };
    let success = describe(success);
    let error = match types::is_opaque(ty) {
        true => quote!(__tiebeam::Type::any()),
        false => {
            let type_probe = quote!(__tiebeam::Of::<<#ty as __tiebeam::Fallible>::Error>::TYPE);
            quote!((&&#type_probe).describe_error((&&#type_probe).describe()))
        }
    };
    quote!(__tiebeam::Type::result(#success, #error))
}

/// Generates the Elixir type of a value. Common containers are taken apart here, so that they
/// keep their shape around a type that cannot be described.
fn describe(ty: &Type) -> TokenStream {
    if let Some(element) = types::parameter(ty, "Vec").map(describe) {
        return quote!(__tiebeam::Type::list(#element));
    }
    for name in ["BTreeMap", "HashMap"] {
        let mut parts = types::parameters(ty, name).map(describe);
        if let (Some(key), Some(value)) = (parts.next(), parts.next()) {
            return quote!(__tiebeam::Type::map(#key, #value));
        }
    }
    if let Some(value) = types::parameter(ty, "Option").map(describe) {
        return quote!(__tiebeam::Type::option(#value));
    }
    match types::bare(ty) {
        Type::Tuple(tuple) if !tuple.elems.is_empty() => {
            let elements = tuple.elems.iter().map(describe);
            quote!(__tiebeam::Type::tuple([#(#elements),*]))
        }
        Type::Slice(slice) => {
            let element = describe(&slice.elem);
            quote!(__tiebeam::Type::list(#element))
        }
        Type::Reference(reference) => describe(&reference.elem),
        ty if types::is_opaque(ty) => quote!(__tiebeam::Type::any()),
        ty => quote!((&&__tiebeam::Of::<#ty>::TYPE).describe()),
    }
}
