//! `tiebeam ping`: checks that a node responds, and prints the round-trip time.

use serde::Serialize;

use crate::arguments::{PingArguments, seconds};
use crate::client::{self, Client};
use crate::failure::Failure;

#[derive(Serialize)]
struct Pong {
    node: String,
    /// In microseconds, as in `tiebeam members`.
    round_trip: u64,
}

pub(crate) async fn run(arguments: PingArguments) -> Result<(), Failure> {
    let PingArguments {
        node,
        cookie,
        network,
        timeout,
        json,
    } = arguments;
    let client = Client::to(&node, &cookie, &network, timeout).await?;
    let pong = client.node().ping(&node, seconds(timeout)).await;
    client.leave().await;
    let time = pong?;
    if json {
        let round_trip = time.as_micros().try_into().unwrap_or(u64::MAX);
        return client::print_json(&Pong { node, round_trip });
    }
    let milliseconds = time.as_secs_f64() * 1000.0;
    client::print(format_args!("pong ({milliseconds:.1} ms)"))
}
