//! Requests to a member, and the `%Tiebeam.Member{}` records that it returns.

use std::fmt;
use std::time::Duration;

use serde::de::{Deserializer, Visitor};
use serde::ser::Serializer;
use serde::{Deserialize, Serialize};
use tiebeam_node::{CallError, Term};

use crate::arguments::{MemberArguments, seconds};
use crate::failure::Failure;
use crate::{client, table};

/// The registered name of a member's cluster driver.
pub(crate) const PROCESS: &str = "tiebeam";

/// Sends one request to a member from a temporary client node.
pub(crate) async fn call(arguments: &MemberArguments, request: Term) -> Result<Term, Failure> {
    call_with_timeout(arguments, request, seconds(arguments.timeout)).await
}

/// Like [`call`], with a separate timeout for the reply.
pub(crate) async fn call_with_timeout(
    arguments: &MemberArguments,
    request: Term,
    reply_timeout: Duration,
) -> Result<Term, Failure> {
    let MemberArguments {
        node,
        cookie,
        network,
        timeout,
    } = arguments;
    let client = client::Client::to(node, cookie, network, *timeout).await?;
    let reply = client
        .node()
        .call_term((PROCESS, node.as_str()), request, reply_timeout)
        .await;
    client.leave().await;
    reply.map_err(|error| failure(node, error))
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Member {
    pub(crate) node: String,
    pub(crate) kind: String,
    pub(crate) status: String,
    pub(crate) creation: u32,
    pub(crate) incarnation: u64,
    #[serde(default)]
    pub(crate) metadata: Metadata,
    /// In microseconds.
    #[serde(default)]
    pub(crate) round_trip: Option<u64>,
}

/// Member metadata, usually text. Serialized as a string, or as a byte array if it is not UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata(pub(crate) Vec<u8>);

impl fmt::Display for Metadata {
    /// Escapes newlines and control characters, because metadata comes from a peer.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) => text.escape_debug().fmt(f),
            Err(_) => self.0.escape_ascii().fmt(f),
        }
    }
}

impl Serialize for Metadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(&self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.collect_seq(&self.0),
        }
    }
}

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;

        impl Visitor<'_> for Bytes {
            type Value = Metadata;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a binary")
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Metadata, E> {
                Ok(Metadata(bytes.to_vec()))
            }
        }

        deserializer.deserialize_byte_buf(Bytes)
    }
}

/// Converts the error of a call to a node's cluster process.
pub(crate) fn failure(node: &str, error: CallError) -> Failure {
    match error {
        CallError::NoProcess => Failure::new(format!(
            "{node} is not a cluster member: no process is registered as {PROCESS}; start Tiebeam \
             on it, or use another node"
        )),
        error => error.into(),
    }
}

/// Formats members as a table with a header row.
pub(crate) fn table<'a>(members: impl Iterator<Item = &'a Member>) -> String {
    let cells = |member: &Member| {
        [
            member.node.clone(),
            member.kind.clone(),
            member.status.clone(),
            round_trip(member.round_trip),
            member.creation.to_string(),
            member.incarnation.to_string(),
            member.metadata.to_string(),
        ]
    };
    let heads = [
        "NODE",
        "KIND",
        "STATUS",
        "ROUND TRIP",
        "CREATION",
        "INCARNATION",
        "METADATA",
    ];
    table::with_numbers(heads, &[3, 4, 5], members.map(cells))
}

/// Formats microseconds for display.
fn round_trip(micros: Option<u64>) -> String {
    match micros {
        None => "-".to_owned(),
        Some(micros) if micros < 1000 => format!("{micros} µs"),
        Some(micros) => format!("{:.1} ms", micros as f64 / 1000.0),
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_node::{Term, from_term};

    use super::*;

    fn read(text: &str) -> Member {
        from_term(&Term::parse(text).unwrap()).unwrap()
    }

    #[test]
    fn member_decodes_and_prints() {
        let member = read(
            "#{'__struct__' => 'Elixir.Tiebeam.Member', node => a@h, kind => rust, status => \
             alive, creation => 7, incarnation => 2, metadata => <<\"zone\\n1\">>, round_trip => \
             1500}",
        );
        assert_eq!(
            table([member.clone()].iter()),
            "NODE  KIND  STATUS  ROUND TRIP  CREATION  INCARNATION  METADATA\n\
             a@h   rust  alive       1.5 ms         7            2  zone\\n1"
        );
        assert_eq!(
            serde_json::to_string(&member).unwrap(),
            r#"{"node":"a@h","kind":"rust","status":"alive","creation":7,"incarnation":2,"metadata":"zone\n1","round_trip":1500}"#
        );
    }

    #[test]
    fn missing_and_binary_fields_are_printable() {
        let member = read(
            "#{node => a@h, kind => plain, status => dead, creation => 7, incarnation => 2, \
             metadata => <<255, 0>>, round_trip => nil}",
        );
        assert_eq!(member.round_trip, None);
        assert!(
            table([member.clone()].iter())
                .ends_with("            -         7            2  \\xff\\x00")
        );
        let json = serde_json::to_value(&member).unwrap();
        assert_eq!(json["metadata"], serde_json::json!([255, 0]));
        assert_eq!(json["round_trip"], serde_json::Value::Null);
    }
}
