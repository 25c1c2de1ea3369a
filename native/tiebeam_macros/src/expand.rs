//! Generates the implementation of `Interface`: a contract entry and a handler for each method.
//! The items that it names are in `tiebeam_node::service::__private`.

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::ext::IdentExt;
use syn::spanned::Spanned;
use syn::{Ident, Type};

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

fn method(method: &Method) -> TokenStream {
    let Method { docs, cfgs, .. } = method;
    let name = method.ident.unraw().to_string();
    let arguments = method.arguments.iter().map(|argument| {
        let (name, ty) = (&argument.name, describe(&argument.ty));
        quote!((#name, #ty))
    });
    let item = types::stream_item(types::success(&method.output).unwrap_or(&method.output));
    let is_stream = item.is_some();
    let reply = match item {
        Some(item) => describe_reply(item),
        None if types::is_unit(&method.output) => quote!(__tiebeam::Type::literal("ok")),
        None => describe_reply(&method.output),
    };
    let handler = handler(method, is_stream);
    quote! {
        #(#cfgs)*
        __tiebeam::Method {
            name: #name,
            docs: &[#(#docs),*],
            arguments: ::std::vec![#(#arguments),*],
            reply: #reply,
            is_stream: #is_stream,
            handler: #handler,
        }
    }
}

/// Generates the closure that decodes the arguments, calls the method and encodes its result. The
/// spans make the compiler report a missing trait at the type that lacks it.
fn handler(method: &Method, is_stream: bool) -> TokenStream {
    let Method { ident, output, .. } = method;
    let variables: Vec<_> = (0..method.arguments.len())
        .map(|index| Ident::new(&format!("__argument{index}"), Span::call_site()))
        .collect();
    let decode = method.arguments.iter().map(|argument| {
        let (name, ty) = (&argument.name, &argument.ty);
        quote_spanned!(ty.span()=> __call.argument::<#ty>(#name)?)
    });
    let wait = method.is_async.then(|| quote!(.await));
    let invoke = quote!(Self::#ident(&*__service, #(#variables),*)#wait);
    let encode = quote_spanned! {output.span()=> {
        let __type = __tiebeam::Of::value(&__value);
        let __outcome = (&&&__type).encoder().encode(&__value);
        (&&__type).drop_reply(__value, &__outcome);
        __outcome
    }};
    let reply = match types::is_unit(output) {
        true => quote!({ #invoke; __tiebeam::unit() }),
        false => quote!({ let __value = #invoke; #encode }),
    };
    let body = match (is_stream, method.is_async) {
        (true, _) if types::success(output).is_some() => quote! {
            let __stream = match #invoke {
                ::std::result::Result::Ok(__stream) => __stream,
                ::std::result::Result::Err(__error) => {
                    let __value = ::std::result::Result::<(), _>::Err(__error);
                    return ::std::result::Result::Err(__tiebeam::Failure::Returned(#encode?));
                }
            };
            __call.stream(__stream, |__value| #encode).await
        },
        (true, _) => quote!(__call.stream(#invoke, |__value| #encode).await),
        (false, true) => reply,
        (false, false) => quote!(__call.blocking(move || #reply).await),
    };
    quote_spanned! {ident.span()=>
        |__service: ::std::sync::Arc<Self>, mut __call: __tiebeam::Invocation| {
            ::std::boxed::Box::pin(async move {
                #(let #variables = #decode;)*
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
            let of = quote!(__tiebeam::Of::<<#ty as __tiebeam::Fallible>::Error>::TYPE);
            quote!((&&#of).describe_error((&&#of).describe()))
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
    if let Some(value) = types::parameter(ty, "Option").map(describe) {
        return quote!(__tiebeam::Type::option(#value));
    }
    match types::bare(ty) {
        Type::Tuple(tuple) if !tuple.elems.is_empty() => {
            let elements = tuple.elems.iter().map(describe);
            quote!(__tiebeam::Type::tuple([#(#elements),*]))
        }
        Type::Reference(reference) => describe(&reference.elem),
        ty if types::is_opaque(ty) => quote!(__tiebeam::Type::any()),
        ty => quote!((&&__tiebeam::Of::<#ty>::TYPE).describe()),
    }
}
