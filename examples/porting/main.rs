//! The Rust port of the server in pricing.exs. docs/porting.md explains it.

use serde::Deserialize;
use tiebeam_node::prelude::*;

#[derive(Deserialize)]
#[serde(rename = "Elixir.MyApp.Order")]
struct Order {
    cents: i64,
    count: i64,
    #[serde(default)]
    discount: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Total(Order, Option<String>),
}

type Reply = (i64, Atom);

struct Pricing;

impl GenServer for Pricing {
    type Call = Request;
    type Cast = ();
    type Reply = Reply;

    async fn handle_call(&mut self, request: Request, _: &ReplyTo, me: &Process) -> Answer<Reply> {
        let Request::Total(order, traceparent) = request;
        let span = tracing::info_span!("total", traceparent);
        let cents = span.in_scope(|| order.cents * order.count - order.discount);
        Answer::Reply((cents, me.node().name().clone()))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let weight = std::env::var("WEIGHT").map_or(Ok(100), |weight| weight.parse())?;
    let signal = shutdown_signal()?;
    let app = Application::from_env().await?;
    let pool = app.cluster()?.pool("pricing").weight(weight);
    pool.start(|_token| Pricing)?;
    signal.await;
    app.shutdown().await;
    Ok(())
}
