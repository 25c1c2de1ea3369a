//! The memory of an idle server does not depend on its callbacks.

use tiebeam_wire::Term;

use crate::node::gen_server::{Answer, Flow, GenServer, Startup, run_lifecycle};
use crate::node::process::{Process, ReplyTo, Signal};

/// Each callback holds `N` bytes across an `.await`.
struct Server<const N: usize>;

async fn hold<const N: usize>() {
    let buffer = [0_u8; N];
    std::future::ready(()).await;
    std::hint::black_box(&buffer);
}

impl<const N: usize> GenServer for Server<N> {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, _: &Process) -> Result<(), Term> {
        hold::<N>().await;
        Ok(())
    }

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        hold::<N>().await;
        Answer::Reply(())
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        hold::<N>().await;
        Flow::Continue
    }

    async fn handle_info(&mut self, _: Signal, _: &Process) -> Flow {
        hold::<N>().await;
        Flow::Continue
    }

    async fn terminate(&mut self, _: &Term, _: &Process) {
        hold::<N>().await;
    }
}

fn future_size<S, F>(_: impl Fn(S, Process, Startup) -> F) -> usize {
    size_of::<F>()
}

#[test]
fn future_of_a_server_holds_no_callback() {
    let small = future_size(run_lifecycle::<Server<1>>);
    assert_eq!(future_size(run_lifecycle::<Server<50_000>>), small);
    assert!(small <= 1_536, "{small} bytes");
}
