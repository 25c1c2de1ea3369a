//! The computations that the service, the port and the NIF share.

use pulldown_cmark::{Parser, html::push_html};

pub fn to_html(markdown: &str) -> String {
    let mut output = String::with_capacity(markdown.len());
    push_html(&mut output, Parser::new(markdown));
    output
}

pub fn discounted(cents: u32) -> u32 {
    cents * 9 / 10
}
