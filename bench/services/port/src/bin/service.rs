//! The service. Its node also runs an echo `GenServer`.

#[path = "../work.rs"]
mod work;

use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use tiebeam_node::elixir::{DateTime, Decimal};
use tiebeam_node::service::Stream;
use tiebeam_node::{Answer, GenServer, Pid, Process, ReplyTo, Term};

type Row = (u32, String);

fn rows(count: u32) -> impl Iterator<Item = Row> {
    (0..count).map(|id| (id, format!("row {id}")))
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Tag {
    A,
    B,
}

#[derive(Deserialize, Serialize)]
#[serde(rename = "Elixir.Bench.Item")]
struct Item {
    id: u32,
    name: String,
    tags: Vec<Tag>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename = "Elixir.Bench.Product")]
struct Product {
    id: u32,
    name: String,
    cents: u32,
}

#[derive(Deserialize, Serialize)]
#[serde(rename = "Elixir.Bench.Order")]
struct Order {
    id: u64,
    email: String,
    tag: Tag,
    gift: bool,
    note: Option<String>,
    total: Decimal,
    placed_at: DateTime,
    lines: Vec<Line>,
}

#[derive(Deserialize, Serialize)]
struct Line {
    sku: String,
    count: u32,
    weight: f64,
}

struct Service {
    server: Pid,
}

#[tiebeam_node::service]
impl Service {
    fn discount(&self, mut products: Vec<Product>) -> Vec<Product> {
        for product in &mut products {
            product.cents = work::discounted(product.cents);
        }
        products
    }

    fn to_html(&self, markdown: &str) -> String {
        work::to_html(markdown)
    }

    fn echo(&self, term: Term) -> Term {
        term
    }

    async fn echo_async(&self, term: Term) -> Term {
        term
    }

    fn echo_items(&self, items: Vec<Item>) -> Vec<Item> {
        items
    }

    fn echo_orders(&self, orders: Vec<Order>) -> Vec<Order> {
        orders
    }

    fn echo_floats(&self, floats: Vec<f64>) -> Vec<f64> {
        floats
    }

    fn list(&self, count: u32) -> Vec<Row> {
        rows(count).collect()
    }

    #[service(read_ahead)]
    fn stream(&self, count: u32) -> impl Stream<Item = Row> {
        futures_util::stream::iter(rows(count))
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
