//! The Rust port of the ring in visits.exs. docs/porting.md explains it.

use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use tiebeam_node::elixir::MapSet;
use tiebeam_node::prelude::*;
use tiebeam_node::{ReleaseReason, RingHandler, Token};
use tokio::sync::Mutex;

#[derive(Default, Serialize, Deserialize)]
#[serde(rename = "Elixir.MyApp.Page")]
struct Page {
    views: i64,
    users: MapSet<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Visit(String),
    Pages,
}

struct Visits(Vec<Mutex<HashMap<Term, Page>>>);

impl RingHandler for Visits {
    type Call = Request;
    type Reply = Term;

    async fn on_own(&self, partition: u32, _: Token) -> Result<(), Term> {
        self.0[partition as usize].lock().await.clear();
        Ok(())
    }

    async fn on_release(&self, _: u32, _: ReleaseReason) {}

    async fn state(&self, partition: u32) -> Term {
        to_term(&*self.0[partition as usize].lock().await).expect("pages are terms")
    }

    async fn restore(&self, partition: u32, state: Term) -> Result<(), Term> {
        *self.0[partition as usize].lock().await = from_term(&state).or_exit()?;
        Ok(())
    }

    async fn handle_call(&self, partition: u32, path: Term, request: Request) -> Term {
        match request {
            Request::Pages => self.state(partition).await,
            Request::Visit(user) => {
                let mut pages = self.0[partition as usize].lock().await;
                let page = pages.entry(path).or_default();
                page.views += 1;
                page.users.insert(user);
                Term::from(page.views)
            }
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();
    let weight = std::env::var("WEIGHT").map_or(Ok(100), |weight| weight.parse())?;
    let signal = shutdown_signal()?;
    let app = Application::from_env().await?;
    let ring = app.cluster()?.ring("visits", 64).handoff().weight(weight);
    ring.start(Visits((0..64).map(|_| Mutex::default()).collect()))?;
    signal.await;
    app.shutdown().await;
    Ok(())
}
