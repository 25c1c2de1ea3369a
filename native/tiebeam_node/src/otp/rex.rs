//! `rex`: message-based RPC for C nodes and callers that predate `erpc`, and `rpc` broadcasts.

use tiebeam_wire::{Pid, Term};

use crate::node::Node;
use crate::node::drain::Permit;
use crate::node::function::Exception;
use crate::node::process::{Call, Process, Signal};
use crate::otp::{Mfa, notsup};

pub(super) fn start(node: &Node) {
    let Ok(process) = node.spawn("rex") else {
        return;
    };
    node.serve(process, |mut process| async move {
        while let Some(signal) = process.recv().await {
            match signal {
                Signal::Call(call) => handle_call(&process, call).await,
                // {cast, Module, Function, Args, GroupLeader}
                Signal::Cast(Term::Tuple(cast)) => {
                    if let [_, module, function, args, leader] = cast.as_slice() {
                        let node = process.node().clone();
                        let (mfa, leader) =
                            (Mfa::parse(module, function, args), leader.as_pid().cloned());
                        tokio::spawn(async move { evaluate(&node, mfa, leader).await });
                    }
                }
                Signal::Message(Term::Tuple(message)) => {
                    if let Ok([Term::Pid(from), request]) = <[Term; 2]>::try_from(message) {
                        handle_message(&process, from, request);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    });
}

/// Handles a `gen_server` call: `{call | block_call, Module, Function, Args, GroupLeader}`.
async fn handle_call(process: &Process, call: Call) {
    let node = process.node().clone();
    let (block, mfa, leader) = match call.request().as_tuple() {
        Some([Term::Atom(kind), module, function, args, leader])
            if *kind == "call" || *kind == "block_call" =>
        {
            (
                *kind == "block_call",
                Mfa::parse(module, function, args),
                leader.as_pid().cloned(),
            )
        }
        _ => {
            let _ = call.reply_term(notsup());
            return;
        }
    };
    let (_, caller) = call.into_parts();
    // Apply backpressure, because there may be many large results.
    let reply = |(result, permit)| async move {
        drop(caller.reply_term_paced(result).await);
        drop(permit);
    };
    if block {
        // `rpc:block_call` runs calls serially in the server. Reply from a separate task, so that a
        // slow peer does not delay callers on other nodes.
        let result = evaluate(&node, mfa, leader).await;
        tokio::spawn(reply(result));
    } else {
        tokio::spawn(async move { reply(evaluate(&node, mfa, leader).await).await });
    }
}

/// Handles a plain message `{Pid, Request}`.
fn handle_message(process: &Process, from: Pid, request: Term) {
    let node = process.node().clone();
    let name = || Term::from(node.name().clone());
    if request.is_atom("features_request") {
        let features = Term::list([Term::atom("erpc")]);
        let reply = [Term::atom("features_reply"), name(), features];
        let _ = process.sender().reply(from.into(), Term::tuple(reply));
        return;
    }
    let Term::Tuple(request) = request else {
        return;
    };
    match request.as_slice() {
        [Term::Atom(kind), Term::Atom(to), message] if *kind == "sbcast" => {
            // A system process would treat a message relayed from here as local.
            let guarded = node.is_guarded(to);
            let sent = (!guarded).then(|| process.send(to.clone(), message.clone()));
            let result = match sent {
                Some(Ok(())) => name(),
                Some(Err(_)) | None => {
                    Term::tuple([Term::atom("nonexisting_name"), Term::from(to.clone())])
                }
            };
            let reply = [Term::atom("rex"), name(), result];
            let _ = process.sender().reply(from.into(), Term::tuple(reply));
        }
        [Term::Atom(kind), Term::Atom(to), message] if *kind == "send" => {
            let _ = process.send(
                to.clone(),
                Term::tuple([Term::from(&from), message.clone()]),
            );
        }
        [Term::Atom(kind), module, function, args, leader] if *kind == "call" => {
            let (mfa, leader) = (Mfa::parse(module, function, args), leader.as_pid().cloned());
            let (rex, to) = (process.sender(), from.into());
            tokio::spawn(async move {
                let (result, _permit) = evaluate(&node, mfa, leader).await;
                // Apply backpressure, because there may be many large results.
                let reply = Term::tuple([Term::atom("rex"), result]);
                node.router()
                    .wait_for_capacity(rex.pid(), &to, &reply)
                    .await;
                let _ = rex.reply(to, reply);
            });
        }
        _ => {}
    }
}

/// Returns the result, or the term that `rpc:call` returns on failure. Hold the permit until the
/// reply is sent.
async fn evaluate(
    node: &Node,
    mfa: Result<Mfa, Exception>,
    leader: Option<Pid>,
) -> (Term, Option<Permit>) {
    let mut permit = None;
    let call = async {
        let mfa = mfa?;
        let admission = node.admit((&mfa.module, &mfa.function, &mfa.args), true)?;
        permit = admission.permit;
        node.evaluate(mfa, admission.lane, leader).await
    };
    let value = match call.await {
        Ok(value) | Err(Exception::Throw(value)) => value,
        Err(exception) => {
            let exit = Term::tuple([Term::atom("EXIT"), exception.exit_reason()]);
            Term::tuple([Term::atom("badrpc"), exit])
        }
    };
    (value, permit)
}
