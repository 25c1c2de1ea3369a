//! The client of the witness in `test/support/witness.ex`.

use std::net::Ipv4Addr;
use std::time::Duration;

use tiebeam_node::leadership::{Witness, WitnessError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) struct TestWitness {
    pub(crate) port: u16,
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
