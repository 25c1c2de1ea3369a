//! Runs "Erlang records" of the guide to existing clusters.

use serde::{Deserialize, Serialize};
use tiebeam_node::Node;
use tiebeam_node::wire::value::records::Records;

#[derive(Serialize, Deserialize)]
#[serde(rename = "account")]
struct Account {
    owner: String,
    balance: i64,
    limit: Option<i64>,
}

fn export(node: &Node) {
    node.export("bank", "deposit", 2, |args| async move {
        let (mut account, amount): (Account, i64) = args.decode()?;
        account.balance += amount;
        Ok(Records(account))
    });
}

fn block(language: &str) -> &'static str {
    let guide = include_str!("../../../src/guide/existing_cluster.md");
    let (_, section) = guide.split_once("## Erlang records").unwrap();
    let (_, block) = section.split_once(&format!("```{language}\n")).unwrap();
    block.split_once("```").unwrap().0
}

#[tokio::test]
async fn guide_exchanges_records_with_erlang() {
    assert!(include_str!("records.rs").contains(block("rust")));
    let beam = super::beam::Beam::start().await;
    export(&beam.node);
    let run = r#"
        {:ok, tokens, _end} = :erl_scan.string(source)
        parts = tokens |> Enum.chunk_by(&match?({:dot, _}, &1)) |> Enum.chunk_every(2)
        forms = for [form, dot] <- parts, do: elem(:erl_parse.parse_form(form ++ dot), 1)
        {:ok, :teller, code} = :compile.forms(forms)
        :code.load_binary(:teller, [], code)
        :teller.deposit(rust)"#;
    let code = format!("source = ~C'''\n{}'''{run}", block("erlang"));
    let expected = r#"{account, <<"Ada">>, 50, undefined}"#;
    assert_eq!(beam.eval(&code).await, super::term(expected));
}
