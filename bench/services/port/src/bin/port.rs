//! A port program for `packet: 4`, with one thread. Its argument is the format of the packets:
//! `terms`, `json`, or `echo` to return them unread.

#[path = "../work.rs"]
mod work;

use std::error::Error;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::fd::AsFd;

use eetf::{Atom, Term};
use serde::{Deserialize, Serialize};

/// The capacity of a pipe on Linux.
const BUFFER: usize = 64 << 10;

type Outcome = Result<(), Box<dyn Error>>;

#[derive(Deserialize, Serialize)]
struct Product {
    id: u32,
    name: String,
    cents: u32,
}

fn reply_with_terms(packet: &mut Vec<u8>) -> Outcome {
    let mut term = Term::decode(&packet[..])?;
    if let Term::Binary(markdown) = &mut term {
        markdown.bytes = work::to_html(str::from_utf8(&markdown.bytes)?).into_bytes();
    } else if let Term::List(products) = &mut term {
        let field = Term::Atom(Atom::from("cents"));
        for product in &mut products.elements {
            if let Term::Map(product) = product
                && let Some(Term::FixInteger(cents)) = product.map.get_mut(&field)
            {
                cents.value = work::discounted(cents.value.try_into()?).try_into()?;
            }
        }
    }
    packet.clear();
    Ok(term.encode(packet)?)
}

fn reply_with_json(packet: &mut Vec<u8>) -> Outcome {
    if !packet.starts_with(b"[") {
        let html = work::to_html(&serde_json::from_slice::<String>(packet)?);
        packet.clear();
        return Ok(serde_json::to_writer(packet, &html)?);
    }
    let mut products: Vec<Product> = serde_json::from_slice(packet)?;
    for product in &mut products {
        product.cents = work::discounted(product.cents);
    }
    packet.clear();
    Ok(serde_json::to_writer(packet, &products)?)
}

fn main() -> Outcome {
    // Replaces a request with its reply.
    let reply: fn(&mut Vec<u8>) -> Outcome = match std::env::args().nth(1).as_deref() {
        Some("terms") => reply_with_terms,
        Some("json") => reply_with_json,
        Some("echo") => |_| Ok(()),
        _ => return Err("usage: port terms|json|echo".into()),
    };
    // `Stdout` would flush at every newline byte.
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut replies = BufWriter::with_capacity(BUFFER, stdout);
    let mut requests = BufReader::with_capacity(BUFFER, io::stdin().lock());
    let (mut header, mut body) = ([0; 4], Vec::new());
    while requests.read_exact(&mut header).is_ok() {
        body.resize(u32::from_be_bytes(header) as usize, 0);
        requests.read_exact(&mut body)?;
        reply(&mut body)?;
        header = u32::try_from(body.len())?.to_be_bytes();
        for part in [&header[..], &body] {
            replies.write_all(part)?;
        }
        if requests.buffer().is_empty() {
            replies.flush()?;
        }
    }
    Ok(())
}
