//! The attribute `#[tiebeam_node::service]`. Use it through `tiebeam_node`, with the feature
//! `service`.
#![forbid(unsafe_code)]

mod borrow;
mod expand;
mod parse;
mod types;

use proc_macro::TokenStream;
use quote::quote;

/// Exports the methods of an `impl` block as the functions of an Elixir module.
///
/// `#[service(name = "empty?")]` on a method exports it under that name.
///
/// `#[service(read_ahead)]` on a method that returns an iterator or a stream declares that items
/// may be produced and never read. They then travel in batches, instead of one per round trip.
#[proc_macro_attribute]
pub fn service(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let item = proc_macro2::TokenStream::from(item);
    let generated = match parse::service(arguments.into(), item.clone()) {
        Ok(service) => expand::service(&service),
        Err(error) => {
            let (error, stub) = (error.into_compile_error(), expand::stub(item.clone()));
            quote!(#error #stub)
        }
    };
    // The block is kept after an error too, so that its callers cause no further errors.
    let item = parse::without_attributes(item);
    quote!(#item #generated).into()
}
