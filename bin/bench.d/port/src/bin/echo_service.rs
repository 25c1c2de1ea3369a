//! A service with two echo methods, whose node also runs an echo `GenServer`.

use std::process::ExitCode;

use tiebeam_node::{Answer, GenServer, Pid, Process, ReplyTo, Term};

struct Service {
    server: Pid,
}

#[tiebeam_node::service]
impl Service {
    fn echo(&self, term: Term) -> Term {
        term
    }

    async fn echo_async(&self, term: Term) -> Term {
        term
    }

    fn server(&self) -> Pid {
        self.server.clone()
    }
}

struct Server;

impl GenServer for Server {
    type Call = Term;
    type Cast = Term;
    type Reply = Term;

    async fn handle_call(&mut self, term: Term, _: &ReplyTo, _: &Process) -> Answer<Term> {
        Answer::Reply(term)
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    tiebeam_node::service::run(async |context| {
        let server = context.node().start_server("echo", Server).await?;
        Ok(Service { server })
    })
    .await
}
