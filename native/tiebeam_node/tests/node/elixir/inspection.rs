//! OTP's debugging functions, called on a Rust node.

use tiebeam_node::{GenServer, Term};

use super::beam::Beam;
use super::term;

struct Holder(Term);

impl GenServer for Holder {
    type Call = ();
    type Cast = ();
    type Reply = ();

    fn state(&self) -> Term {
        self.0.clone()
    }
}

#[tokio::test]
async fn tools_get_true_answers() {
    let beam = Beam::start().await;
    for (name, state) in [("counter", "#{count => 3}"), ("cache", "{ok, 5}")] {
        beam.node
            .start_server(name, Holder(term(state)))
            .await
            .unwrap();
        assert_eq!(
            beam.eval(&format!(":sys.get_state({{:{name}, rust}})"))
                .await,
            term(state)
        );
    }
    let pid = beam
        .eval("List.to_integer(:erpc.call(rust, :os, :getpid, []))")
        .await;
    assert_eq!(pid, Term::from(std::process::id()));
    if cfg!(target_os = "linux") {
        let total = beam
            .eval(":erpc.call(rust, :erlang, :memory, [])[:total]")
            .await;
        assert!(total.as_integer() > Some(1 << 20), "{total}");
    }
    let info = "pid = :erpc.call(rust, :erlang, :whereis, [:counter])
        :erpc.call(rust, :erlang, :process_info, [pid, [:status, :memory, :heap_size]])";
    let idle = term("[{status, waiting}, {memory, 0}, {heap_size, 0}]");
    tiebeam_node::testing::eventually("the server is idle", async || beam.eval(info).await == idle)
        .await;
}
