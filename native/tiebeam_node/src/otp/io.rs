//! `user`: the group leader of the processes that this node spawns. BEAM processes print through
//! their group leader, and would block forever if it did not reply.
//!
//! Source: *The Erlang I/O Protocol* in the STDLIB user's guide.

pub(super) mod queues;
pub(super) mod text;

use std::io::Write;

use tiebeam_wire::{Atom, Pid, Term};

use crate::node::Node;
use crate::node::process::{Sender, Signal};
use crate::otp::notsup;
use crate::util::log::warn;
use queues::Queues;

/// Maximum length of the list in `{requests, List}`. A longer list is an error.
const REQUESTS_MAX: usize = 1_000;

pub(super) fn start(node: &Node) {
    let process = match node.spawn("user") {
        Ok(process) => process,
        Err(error) => return warn!("failed to start the group leader: {error}"),
    };
    node.router().set_group_leader(process.pid().clone());
    node.serve(process, |mut process| async move {
        let mut queues = Queues::default();
        while let Some(signal) = process.recv().await {
            match signal {
                Signal::Call(call) => drop(call.reply_term(notsup())),
                Signal::Message(Term::Tuple(message)) => {
                    if let [Term::Atom(kind), Term::Pid(from), reply_as, request] =
                        message.as_slice()
                        && *kind == "io_request"
                    {
                        let (from, reply_as, request) =
                            (from.clone(), reply_as.clone(), request.clone());
                        let (node, sender) = (process.node().clone(), process.sender());
                        let origin = from.node.clone();
                        let serve = async move {
                            let result = handle_request(&node, &from.node, &request).await;
                            reply(&sender, &from, &reply_as, result);
                        };
                        queues.push(origin, serve).await;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    });
}

fn reply(sender: &Sender, from: &Pid, reply_as: &Term, reply: Term) {
    // An error means that the caller or its node is down, so no process is waiting.
    let _ = sender.reply(
        from.into(),
        Term::tuple([Term::atom("io_reply"), reply_as.clone(), reply]),
    );
}

fn error(reason: &'static str) -> Term {
    Term::tuple([Term::atom("error"), Term::atom(reason)])
}

async fn handle_request(node: &Node, origin: &Atom, request: &Term) -> Term {
    let Term::Tuple(elements) = request else {
        return match request {
            // No terminal: no options and no geometry.
            Term::Atom(atom) if *atom == "getopts" => Term::list([]),
            _ => error("request"),
        };
    };
    let Some(kind) = elements.first().and_then(Term::as_atom) else {
        return error("request");
    };
    match (kind.as_str(), &elements[1..]) {
        ("put_chars", [characters] | [_, characters]) => match text::characters(characters) {
            Some(text) => print(text).await,
            None => error("put_chars"),
        },
        ("put_chars", [.., module, function, Term::List(args)]) => {
            let known = module.is_atom("io_lib")
                && (function.is_atom("format") || function.is_atom("fwrite"));
            match args.as_slice() {
                [format, Term::List(args)] if known => {
                    match text::format(node, origin, format, args).await {
                        Some(text) => print(text).await,
                        None => error("format"),
                    }
                }
                _ => error("enotsup"),
            }
        }
        // There is no input.
        ("get_line" | "get_chars" | "get_until" | "get_password", _) => Term::atom("eof"),
        ("setopts", _) => Term::atom("ok"),
        ("get_geometry", _) => error("enotsup"),
        ("requests", [Term::List(requests)]) if requests.len() <= REQUESTS_MAX => {
            let mut last = Term::atom("ok");
            for request in requests {
                // Nested request lists would allow unbounded recursion.
                let nested = request
                    .as_tuple()
                    .and_then(|t| t.first())
                    .is_some_and(|kind| kind.is_atom("requests"));
                last = if nested {
                    error("request")
                } else {
                    Box::pin(handle_request(node, origin, request)).await
                };
                if last
                    .as_tuple()
                    .is_some_and(|reply| reply.first().is_some_and(|kind| kind.is_atom("error")))
                {
                    break;
                }
            }
            last
        }
        _ => error("request"),
    }
}

async fn print(text: String) -> Term {
    // Writing to stdout may block, which must not stall a thread that serves connections.
    let written = tokio::task::spawn_blocking(move || {
        let mut out = std::io::stdout().lock();
        out.write_all(text.as_bytes()).and_then(|()| out.flush())
    });
    match written.await {
        Ok(Ok(())) => Term::atom("ok"),
        _ => error("terminated"),
    }
}
