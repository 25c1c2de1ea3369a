//! Write load for etcd. The arguments are its endpoints, such as `http://127.0.0.1:2379`.
//!
//! For each line `CLIENTS MILLISECONDS` on stdin, that many clients write to the leader
//! continuously for that long. The output is each write's latency in microseconds, one per line,
//! followed by `done`.

use std::error::Error;
use std::io::Write as _;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tonic::Request;
use tonic::client::Grpc;
use tonic::codec::ProstCodec;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};

type Failure = Box<dyn Error + Send + Sync>;

/// The required subset of etcd's messages, with field numbers from `rpc.proto`.
#[derive(Clone, PartialEq, prost::Message)]
struct Put {
    #[prost(bytes, tag = "1")]
    key: Vec<u8>,
    #[prost(bytes, tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Nothing {}

#[derive(Clone, PartialEq, prost::Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let (clients, milliseconds) = line.split_once(' ').ok_or("CLIENTS MILLISECONDS")?;
        let milliseconds = Duration::from_millis(milliseconds.parse()?);
        // The clients share a connection, as those of etcd's own library do.
        let leader = leader(&nodes).await;
        let until = Instant::now() + milliseconds;
        let clients: Vec<_> = (0..clients.parse::<u32>()?)
            .map(|number| tokio::spawn(write(leader.clone(), number, until)))
            .collect();
        let mut out = String::new();
        for client in clients {
            for time in client.await?? {
                out += &format!("{}\n", time.as_micros());
            }
        }
        out += "done\n";
        std::io::stdout().write_all(out.as_bytes())?;
    }
    Ok(())
}

/// Waits for a leader, and returns a connection to it.
async fn leader(nodes: &[String]) -> Channel {
    loop {
        for node in nodes {
            if let Ok(Some(leader)) = if_leads(node).await {
                return leader;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn if_leads(node: &str) -> Result<Option<Channel>, Failure> {
    let channel = Endpoint::from_shared(node.to_owned())?.connect().await?;
    let status: Status = call(
        &mut Grpc::new(channel.clone()),
        "/etcdserverpb.Maintenance/Status",
        Nothing {},
    )
    .await?;
    let leads = status
        .header
        .is_some_and(|header| header.member == status.leader);
    Ok(leads.then_some(channel))
}

/// Writes one key repeatedly, and returns each write's latency.
async fn write(leader: Channel, number: u32, until: Instant) -> Result<Vec<Duration>, Failure> {
    let mut client = Grpc::new(leader);
    let (key, value) = (
        format!("key {number}").into_bytes(),
        b"sixteen letters!".to_vec(),
    );
    let mut times = Vec::new();
    while Instant::now() < until {
        let began = Instant::now();
        let put = Put {
            key: key.clone(),
            value: value.clone(),
        };
        let _: Nothing = call(&mut client, "/etcdserverpb.KV/Put", put).await?;
        times.push(began.elapsed());
    }
    Ok(times)
}

async fn call<Q, A>(
    client: &mut Grpc<Channel>,
    path: &'static str,
    request: Q,
) -> Result<A, Failure>
where
    Q: prost::Message + 'static,
    A: prost::Message + Default + 'static,
{
    client.ready().await?;
    let codec = ProstCodec::default();
    let answer = client
        .unary(
            Request::new(request),
            PathAndQuery::from_static(path),
            codec,
        )
        .await?;
    Ok(answer.into_inner())
}
