//! `bin/bench typed`: a typed server's overhead for large binaries.
//!
//! Two nodes in one OS process connect over loopback. One calls the other with 10 MiB, which is
//! echoed by a plain process or by servers with typed requests and replies. Rounds are interleaved
//! and medians compared, so that the ratios also hold under load. The argument is the number of
//! rounds (default 15).

use std::error::Error;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tiebeam_node::{
    Answer, Binary, Config, Cookie, EpmdMode, GenServer, Node, Process, ReplyTo, Signal, Term,
    to_term,
};

const SIZE: usize = 10 << 20;

type Failure = Box<dyn Error + Send + Sync>;

/// Echoes each request.
struct Echo<T>(std::marker::PhantomData<fn(T)>);

impl<T: Serialize + for<'de> Deserialize<'de> + Send + 'static> GenServer for Echo<T> {
    type Call = T;
    type Cast = ();
    type Reply = T;

    async fn handle_call(&mut self, request: T, _: &ReplyTo, _: &Process) -> Answer<T> {
        Answer::Reply(request)
    }
}

#[derive(Serialize, Deserialize)]
struct Upload {
    name: String,
    content: Binary,
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let rounds = match std::env::args().nth(1) {
        Some(rounds) => rounds.parse()?,
        None => 15,
    };
    let config = |name: &str| {
        Config::new(name, Cookie::new("binaries"))
            .listen([127, 0, 0, 1].into())
            .epmd(EpmdMode::None, 0)
    };
    let server = Node::start(config("server@127.0.0.1")).await?;
    let address = ([127, 0, 0, 1], server.port()).into();
    let client = config("client@127.0.0.1").address("server@127.0.0.1", address);
    let client = Node::start(client).await?;

    let mut plain = server.spawn("plain")?;
    tokio::spawn(async move {
        while let Some(signal) = plain.recv().await {
            if let Signal::Call(call) = signal {
                let (request, from) = call.into_parts();
                let _ = from.reply_term_paced(request).await;
            }
        }
    });
    server
        .start_server("binary", Echo::<Binary>(Default::default()))
        .await?;
    server
        .start_server("struct", Echo::<Upload>(Default::default()))
        .await?;
    server
        .start_server("string", Echo::<String>(Default::default()))
        .await?;
    server
        .start_server("vec", Echo::<Vec<u8>>(Default::default()))
        .await?;

    let content = Term::binary(vec![7; SIZE]);
    let upload = to_term(&Upload {
        name: "a".to_owned(),
        content: vec![7; SIZE].into(),
    })?;
    let subjects = [
        ("plain", "a plain process", &content),
        ("binary", "Binary", &content),
        ("struct", "a struct with a Binary", &upload),
        ("string", "String", &content),
        // Encoded as a list of integers, so unsuitable for large data.
        ("vec", "Vec<u8>", &content),
    ];
    let mut times = vec![Vec::new(); subjects.len()];
    for round in 0..=rounds {
        for (subject, times) in subjects.iter().zip(&mut times) {
            let start = Instant::now();
            let to = (subject.0, "server@127.0.0.1");
            client
                .call_term(to, subject.2.clone(), Duration::from_secs(60))
                .await?;
            // The first round is a warm-up.
            if round > 0 {
                times.push(start.elapsed());
            }
        }
    }
    let medians: Vec<f64> = times
        .iter_mut()
        .map(|times| {
            times.sort();
            times[times.len() / 2].as_secs_f64()
        })
        .collect();
    println!("10 MiB to a server and back, {rounds} rounds, median:");
    for ((_, what, _), median) in subjects.iter().zip(&medians) {
        let ratio = median / medians[0];
        println!("{what:<24} {:>7.1} ms   x {ratio:.2}", median * 1000.0);
    }
    client.stop().await;
    server.stop().await;
    Ok(())
}
