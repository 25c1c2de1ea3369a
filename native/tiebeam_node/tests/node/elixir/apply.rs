//! Calls into Elixir: typed values, exceptions and logs.

use tiebeam_node::elixir::{Date, Keyword};
use tiebeam_node::{Atom, CallError, RpcError, Term};
use tracing::Level;

use super::beam::{Beam, NAME};
use super::{DEADLINE, with_deadline};
use crate::logs;

#[tokio::test]
async fn arguments_and_results_are_typed() {
    #[derive(serde::Serialize)]
    struct Options {
        trim: bool,
    }
    let beam = Beam::start().await;
    let date = Date::new(2024, 2, 28).unwrap();
    let next = beam
        .node
        .apply::<Date>(NAME, "Elixir.Date", "add", (date, 1), DEADLINE);
    assert_eq!(next.await.unwrap(), Date::new(2024, 2, 29).unwrap());
    let args = ("a,,b", ",", Keyword(Options { trim: true }));
    let parts = beam
        .node
        .apply::<Vec<String>>(NAME, "Elixir.String", "split", args, DEADLINE);
    assert_eq!(parts.await.unwrap(), ["a", "b"]);
    let node = beam
        .node
        .apply::<Atom>(NAME, "erlang", "node", (), DEADLINE);
    assert_eq!(node.await.unwrap(), NAME);

    let invalid = beam
        .node
        .apply::<u8>(NAME, "erlang", "abs", (300,), DEADLINE)
        .await;
    assert!(
        matches!(invalid, Err(RpcError::Call(CallError::Reply { .. }))),
        "{invalid:?}"
    );
    let unprefixed = beam
        .node
        .apply::<Date>(NAME, "Date", "utc_today", (), DEADLINE)
        .await;
    let error = unprefixed.unwrap_err().to_string();
    assert!(
        error.contains("is undefined; Elixir modules have a prefix, try \"Elixir.Date\""),
        "{error}"
    );
}

#[tokio::test]
async fn exceptions_print_as_in_elixir() {
    let beam = Beam::start().await;
    let failures = [
        "Date.from_iso8601!(\"soon\")",
        "Keyword.fetch!([a: 1], :b)",
        "File.read!(\"/no/such/file\")",
        "Map.fetch!(%{a: 1}, :b)",
        "String.trim(1)",
        "1 / 0",
        "{:ok, _} = {:error, :enoent}",
        ":erlang.error({:custom, 1})",
        "throw({:halt, [a: 1]})",
        "exit(:gone)",
    ];
    for code in failures {
        let banner = format!(
            "try do {code} catch kind, reason -> Exception.format_banner(kind, reason, __STACKTRACE__) end"
        );
        let banner: String = tiebeam_node::from_term(&beam.eval(&banner).await).unwrap();
        let call = beam
            .node
            .apply::<Term>(NAME, "Elixir.Code", "eval_string", (code,), DEADLINE);
        let error = call.await.unwrap_err().to_string();
        // Newer releases put terms on lines of their own.
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            words(&error).starts_with(&words(&banner)),
            "{error}\n\n{banner}"
        );
    }
}

#[tokio::test]
async fn forwarded_log_event_does_not_echo() {
    logs::capture();
    let beam = Beam::start().await;
    beam.eval("defmodule MyApp.Log do def write(text), do: Logger.bare_log(:error, text) end")
        .await;
    let args = vec![Term::atom("error"), "forwarded to Logger".into()];
    beam.node
        .rpc(NAME, "Elixir.Logger", "bare_log", args, DEADLINE)
        .await
        .unwrap();
    let args = ("forwarded to a function",);
    beam.node
        .apply::<()>(NAME, "Elixir.MyApp.Log", "write", args, DEADLINE)
        .await
        .unwrap();

    // Log reports from other calls are forwarded here, in order.
    let args = vec!["logged by a remote call".into()];
    beam.node
        .rpc(NAME, "Elixir.MyApp.Log", "write", args, DEADLINE)
        .await
        .unwrap();
    let reported = async {
        while logs::containing(Level::ERROR, "logged by a remote call").is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    with_deadline(reported).await;
    assert_eq!(logs::containing(Level::ERROR, "forwarded to"), [""; 0]);
}
