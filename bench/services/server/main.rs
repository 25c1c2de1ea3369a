//! The Rust port of `Bench.Catalog` in `catalog.exs`, alone and in a pool. It exits when its
//! standard input closes.

use serde::{Deserialize, Serialize};
use tiebeam_node::prelude::*;

#[derive(Deserialize, Serialize)]
#[serde(rename = "Elixir.Bench.Product")]
struct Product {
    id: u32,
    name: String,
    cents: u32,
}

/// A product with optional fields, which the callers leave `nil`.
#[derive(Deserialize)]
#[serde(rename = "Elixir.Bench.Offer")]
struct Offer {
    id: u32,
    name: String,
    cents: u32,
    #[serde(default)]
    shipping: u32,
    #[serde(default)]
    tax: u32,
    #[serde(default)]
    sold_out: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Next to no work.
    Discount(Vec<Product>),
    /// Sorts the products by the edit distance between their names and a query.
    Rank(String, Vec<Product>),
    /// Next to no work, on structs whose `nil` fields have defaults.
    Cheapest(Vec<Offer>),
}

struct Catalog;

impl GenServer for Catalog {
    type Call = Request;
    type Cast = ();
    type Reply = Vec<Product>;

    async fn handle_call(
        &mut self,
        request: Request,
        _: &ReplyTo,
        _: &Process,
    ) -> Answer<Vec<Product>> {
        Answer::Reply(match request {
            Request::Discount(mut products) => {
                for product in &mut products {
                    product.cents = product.cents * 9 / 10;
                }
                products
            }
            Request::Rank(query, mut products) => {
                products.sort_by_cached_key(|product| distance(&query, &product.name));
                products
            }
            Request::Cheapest(offers) => {
                let available = offers.into_iter().filter(|offer| !offer.sold_out);
                let offer = available.min_by_key(|offer| offer.cents + offer.shipping + offer.tax);
                Vec::from_iter(offer.map(|offer| Product {
                    id: offer.id,
                    name: offer.name,
                    cents: offer.cents,
                }))
            }
        })
    }
}

/// The Levenshtein distance between the bytes of two strings.
fn distance(query: &str, name: &str) -> usize {
    let mut row: Vec<usize> = (0..=name.len()).collect();
    for wanted in query.bytes() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (index, found) in name.bytes().enumerate() {
            let replaced = diagonal + usize::from(wanted != found);
            diagonal = row[index + 1];
            row[index + 1] = replaced.min(diagonal + 1).min(row[index] + 1);
        }
    }
    row[name.len()]
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pool = std::env::args().nth(1).ok_or("usage: server POOL")?;
    let app = Application::from_env().await?;
    app.node().start_server("catalog", Catalog).await?;
    let _member = app.cluster()?.pool(pool.as_str()).start(|_| Catalog)?;
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    std::process::exit(0)
}
