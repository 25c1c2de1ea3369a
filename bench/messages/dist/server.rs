//! The Rust server: sink, echo and blaster processes. Mirrors `dist_bench.erl`.

use tiebeam_node::{Node, Pid, Process, Signal, Term};
use tokio::io::AsyncReadExt;

use crate::client::message;

/// Runs until stdin closes.
pub async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    node.run(node.spawn("sink")?, sink);
    node.run(node.spawn("echo")?, echo);
    node.run(node.spawn("blaster")?, blaster);
    println!("ready");
    let mut nothing = [0];
    while tokio::io::stdin().read(&mut nothing).await? > 0 {}
    node.stop().await;
    Ok(())
}

async fn sink(mut process: Process) -> Result<(), Term> {
    while let Some((from, messages)) = request(&mut process, "count").await {
        count(&mut process, messages).await;
        let _ = process.send(from, Term::atom("counted"));
    }
    Ok(())
}

/// Receives the given number of `{msg, _, _}` messages.
pub async fn count(process: &mut Process, messages: i64) {
    let mut missing = messages;
    while missing > 0 {
        match process.recv().await {
            Some(Signal::Message(term)) if is(&term, "msg") => missing -= 1,
            Some(_) => {}
            None => return,
        }
    }
}

fn is(term: &Term, name: &str) -> bool {
    matches!(term.as_tuple(), Some([tag, _, _]) if tag.is_atom(name))
}

async fn echo(mut process: Process) -> Result<(), Term> {
    while let Some((from, number)) = request(&mut process, "ping").await {
        let _ = process.send(from, Term::tuple([Term::atom("pong"), Term::from(number)]));
    }
    Ok(())
}

async fn blaster(mut process: Process) -> Result<(), Term> {
    while let Some((to, messages)) = request(&mut process, "blast").await {
        for number in 0..messages {
            let _ = process.send_paced(&to, message(number)).await;
        }
    }
    Ok(())
}

/// Receives the next `{Name, Pid, Integer}` request.
async fn request(process: &mut Process, name: &str) -> Option<(Pid, i64)> {
    loop {
        if let Signal::Message(Term::Tuple(elements)) = process.recv().await?
            && let [Term::Atom(tag), Term::Pid(pid), Term::Integer(integer)] = &elements[..]
            && *tag == name
        {
            return Some((pid.clone(), *integer));
        }
    }
}
