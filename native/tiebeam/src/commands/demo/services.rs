//! The services of the demo's Rust node: a server, a function, and a process that fails.

use serde::{Deserialize, Serialize};
use tiebeam_node::{
    Answer, Exception, GenServer, Node, Process, ReplyTo, Signal, SpawnError, Term,
};

/// Starts all services.
pub(super) async fn start(node: &Node) -> Result<(), SpawnError> {
    node.start_server("counter", Counter(0)).await?;
    node.export("prices", "total", 1, |args| async move {
        let prices: Vec<i64> = args.decode()?;
        Ok(prices.iter().sum::<i64>())
    });
    node.export_process("sensor", "start", 0, |process, _args| async move {
        let node = process.node();
        let sensor = node.spawn_anonymous();
        let sensor = sensor.map_err(|error| Exception::error(error.to_string()))?;
        Ok(Term::from(node.run(sensor, measure)))
    });
    Ok(())
}

/// Handles `GenServer.call({:counter, node}, {:add, 40})`.
pub(super) struct Counter(pub(super) i64);

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CounterRequest {
    Add(i64),
}

impl GenServer for Counter {
    type Call = CounterRequest;
    type Cast = CounterRequest;
    type Reply = i64;

    async fn handle_call(
        &mut self,
        CounterRequest::Add(number): CounterRequest,
        _from: &ReplyTo,
        _process: &Process,
    ) -> Answer<i64> {
        self.0 += number;
        Answer::Reply(self.0)
    }
}

/// A process that exits abnormally when it receives a temperature.
async fn measure(mut process: Process) -> Result<(), Term> {
    while let Some(signal) = process.recv().await {
        if let Signal::Message(temperature) = signal {
            return Err(Term::tuple([Term::atom("too_hot"), temperature]));
        }
    }
    Ok(())
}
