//! A cluster member with the witness of `test/support/witness.ex`: `test_witness NAME PORT SEED`.

use std::error::Error;
use std::net::Ipv4Addr;
use std::time::Duration;

use tiebeam_node::Node;
use tiebeam_node::leadership::{Witness, WitnessError};
use tiebeam_node::membership::ClusterConfig;
use tiebeam_node::setup::{Config, Cookie};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

struct TestWitness {
    port: u16,
}

impl TestWitness {
    async fn request(&self, fields: &[&str]) -> Result<String, WitnessError> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).await?;
        stream
            .write_all((fields.join("\t") + "\n").as_bytes())
            .await?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await?;
        Ok(reply.trim_end().to_owned())
    }
}

impl Witness for TestWitness {
    async fn read(&self, _cluster: &str) -> Result<Option<(String, Duration)>, WitnessError> {
        let reply = self.request(&["read"]).await?;
        match reply.split('\t').collect::<Vec<_>>()[..] {
            ["found", age, record] => {
                Ok(Some((record.into(), Duration::from_millis(age.parse()?))))
            }
            ["empty"] => Ok(None),
            _ => Err(reply.into()),
        }
    }

    async fn swap(
        &self,
        _cluster: &str,
        expected: Option<&str>,
        record: &str,
    ) -> Result<bool, WitnessError> {
        let reply = self
            .request(&["swap", expected.unwrap_or(""), record])
            .await?;
        match reply.as_str() {
            "swapped" => Ok(true),
            "conflict" => Ok(false),
            _ => Err(reply.into()),
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, port, seed] = &arguments[..] else {
        return Err("usage: test_witness NAME PORT SEED".into());
    };
    let config = Config::new(name, Cookie::new(std::env::var("TIEBEAM_COOKIE")?));
    let node = Node::start(config.listen(Ipv4Addr::LOCALHOST.into())).await?;
    let witness = TestWitness {
        port: port.parse()?,
    };
    let settings = ClusterConfig::lan().expect_range(1..=3).join([seed]);
    node.cluster(settings.witness(witness)).await?;
    println!("ready {name}");
    std::future::pending().await
}
