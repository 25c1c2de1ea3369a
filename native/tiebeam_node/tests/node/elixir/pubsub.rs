//! Phoenix.PubSub.

use std::time::Duration;

use tiebeam_node::phoenix::{Broadcast, PubSubError};
use tiebeam_node::{Atom, PgEvent, Process, SpawnError, Term, from_term};

use super::beam::Beam;
use super::{DEADLINE, free_port, message, pair, start, term, with_deadline};

const ADAPTER: &str = "Elixir.MyApp.PubSub.Adapter";

#[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Price {
    pence: i64,
}

/// The second node emulates the adapter on a BEAM node with `pool_size: 2`.
#[tokio::test]
async fn wire_format_matches_adapter() {
    let (a, b) = pair().await;
    let pubsub = a.phoenix_pubsub("MyApp.PubSub").unwrap();
    let isolated = pubsub.wait_for_node(Duration::ZERO).await.unwrap_err();
    assert_eq!(
        isolated.to_string(),
        "no connected node runs MyApp.PubSub; connect to the node, and check that its \
         application starts `{Phoenix.PubSub, name: MyApp.PubSub}`"
    );
    assert_eq!(pubsub.broadcast("prices", &1), Ok(0));

    let groups = b.pg_scope("Elixir.Phoenix.PubSub").unwrap();
    let part = |name: &str| -> Process {
        let process = b.spawn(name).unwrap();
        groups
            .join(Atom::new(name).unwrap(), process.pid())
            .unwrap();
        process
    };
    let mut first = part(ADAPTER);
    let second = part(&format!("{ADAPTER}_2"));
    pubsub.wait_for_node(DEADLINE).await.unwrap();
    assert_eq!(pubsub.nodes(), [b.name().clone()]);

    // Outgoing broadcasts.
    let mut prices = pubsub.subscribe("prices");
    assert_eq!(pubsub.broadcast("prices", &(Atom::of("price"), 320)), Ok(1));
    let sent = "{forward_to_local, <<\"prices\">>, {price, 320}, 'Elixir.Phoenix.PubSub'}";
    assert_eq!(message(&mut first).await, term(sent));
    assert_eq!(
        with_deadline(prices.recv()).await,
        Some(term("{price, 320}"))
    );

    let event = Price { pence: 320 };
    assert_eq!(pubsub.broadcast_event("room:1", "price", &event), Ok(1));
    let sent = "{forward_to_local, <<\"room:1\">>, \
        #{'__struct__' => 'Elixir.Phoenix.Socket.Broadcast', topic => <<\"room:1\">>, event => <<\"price\">>, \
          payload => #{pence => 320}}, \
        'Elixir.Phoenix.Channel.Server'}";
    assert_eq!(message(&mut first).await, term(sent));

    pubsub.local_broadcast("prices", &1).unwrap();
    assert_eq!(with_deadline(prices.recv()).await, Some(Term::from(1)));
    pubsub
        .with_dispatcher(Atom::of("Elixir.MyApp.Dispatcher"))
        .direct_broadcast("b@127.0.0.1", "prices", &2)
        .unwrap();
    let sent = "{forward_to_local, <<\"prices\">>, 2, 'Elixir.MyApp.Dispatcher'}";
    assert_eq!(message(&mut first).await, term(sent));
    let absent = PubSubError::NotRunning {
        pubsub: "MyApp.PubSub".into(),
        node: Some(Atom::of("c@127.0.0.1")),
    };
    let sent = pubsub.direct_broadcast("c@127.0.0.1", "prices", &3);
    assert_eq!(sent, Err(absent));

    // Incoming broadcasts, through the pool's second shard. Topics are binaries.
    let name = Atom::new(&format!("{ADAPTER}_2")).unwrap();
    let (mut members, mut joins) = groups.monitor(name.clone());
    while !members.iter().any(|pid| pid.node == *a.name()) {
        match with_deadline(joins.recv()).await {
            Some(PgEvent::Join { pids, .. }) => members = pids,
            other => panic!("{other:?}"),
        }
    }
    for text in [
        "{forward_to_local, prices, 4, 'Elixir.Phoenix.PubSub'}",
        "{forward_to_local, <<\"other\">>, 5, 'Elixir.Phoenix.PubSub'}",
        "{forward_to_local, <<\"prices\">>, 6, 'Elixir.Phoenix.PubSub'}",
    ] {
        second
            .send((name.clone(), a.name().clone()), term(text))
            .unwrap();
    }
    assert_eq!(with_deadline(prices.recv()).await, Some(Term::from(6)));
    assert!(matches!(
        b.phoenix_pubsub("MyApp.PubSub"),
        Err(SpawnError::NameTaken(_))
    ));
    a.stop().await;
    assert_eq!(with_deadline(prices.recv()).await, None);
    b.stop().await;
}

/// A BEAM process may broadcast through any shard of the pool.
#[tokio::test]
async fn node_joins_all_pool_partitions() {
    let epmd = free_port();
    let (a, b) = (start("a", epmd).await, start("b", epmd).await);
    let (groups, pool) = (
        b.pg_scope("Elixir.Phoenix.PubSub").unwrap(),
        b.spawn_anonymous().unwrap(),
    );
    groups.join(Atom::of(ADAPTER), pool.pid()).unwrap();
    for part in 2..=50 {
        let part = Atom::new(&format!("{ADAPTER}_{part}")).unwrap();
        groups.join(part, pool.pid()).unwrap();
    }
    let pubsub = a.phoenix_pubsub("MyApp.PubSub").unwrap();
    a.connect("b@127.0.0.1").await.unwrap();
    pubsub.wait_for_node(DEADLINE).await.unwrap();
    let own = a.pg_scope("Elixir.Phoenix.PubSub").unwrap();
    assert_eq!(own.local_groups().len(), 50);
    a.stop().await;
    b.stop().await;
}

#[tokio::test]
async fn rust_nodes_share_pubsub_without_any_beam() {
    let (a, b) = pair().await;
    let (local, remote) = (
        a.phoenix_pubsub("my_pubsub").unwrap(),
        b.phoenix_pubsub("my_pubsub").unwrap(),
    );
    local.wait_for_node(DEADLINE).await.unwrap();
    let mut rooms = remote.subscribe("room:1");
    local
        .broadcast_event("room:1", "price", &Price { pence: 1 })
        .unwrap();
    let event: Broadcast<Price> = from_term(&with_deadline(rooms.recv()).await.unwrap()).unwrap();
    assert_eq!((event.event.as_str(), event.payload.pence), ("price", 1));
    a.stop().await;
    b.stop().await;
}

/// A BEAM process selects a shard by its pid, so fifty processes cover all shards.
#[tokio::test]
#[ignore = "needs the Hex package phoenix_pubsub"]
async fn package_phoenix_pubsub_interoperates() {
    let beam = Beam::with("phoenix_pubsub").await;
    for pool_size in [1, 3] {
        let name = format!("Pool{pool_size}.PubSub");
        let start = format!(
            "spawn(fn ->
               {{:ok, _}} = Phoenix.PubSub.Supervisor.start_link(name: {name}, pool_size: {pool_size})
               :ok = Phoenix.PubSub.subscribe({name}, \"prices\")
               Stream.repeatedly(fn -> receive do: (message -> send({{:probe, rust}}, message)) end) |> Stream.run()
             end)"
        );
        let mut probe = beam.node.spawn("probe").unwrap();
        let pubsub = beam.node.phoenix_pubsub(&name).unwrap();
        let mut prices = pubsub.subscribe("prices");
        beam.eval(&start).await;
        pubsub.wait_for_node(DEADLINE).await.unwrap();

        // The BEAM's subscriber starts just after its pubsub.
        while beam.node.mailbox_len(probe.pid()) == Some(0) {
            pubsub.broadcast("prices", "ready?").unwrap();
            assert_eq!(
                with_deadline(prices.recv()).await,
                Some(Term::from("ready?"))
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        pubsub.broadcast("prices", &(Atom::of("price"), 1)).unwrap();
        let direct = pubsub.direct_broadcast("beam@127.0.0.1", "prices", &2);
        direct.unwrap();
        while message(&mut probe).await != term("{price, 1}") {}
        assert_eq!(message(&mut probe).await, Term::from(2));
        assert_eq!(with_deadline(prices.recv()).await, Some(term("{price, 1}")));

        // The node joins the remaining shards as it discovers them.
        let joined = "Enum.all?(:pg.which_groups(Phoenix.PubSub), &(length(:pg.get_members(Phoenix.PubSub, &1)) == 2))";
        while beam.eval(joined).await != Term::from(true) {}
        let broadcast = format!(
            "for n <- 1..50, do: spawn(fn -> Phoenix.PubSub.broadcast({name}, \"prices\", n) end)
             Phoenix.PubSub.direct_broadcast(rust, {name}, \"prices\", 51)"
        );
        beam.eval(&broadcast).await;
        let mut numbers = Vec::new();
        while numbers.len() < 51 {
            numbers.push(from_term::<i64>(&with_deadline(prices.recv()).await.unwrap()).unwrap());
        }
        numbers.sort_unstable();
        assert_eq!(numbers, (1..=51).collect::<Vec<_>>());
        drop(probe);
    }
    beam.node.stop().await;
}

#[tokio::test]
async fn unsafe_payloads_never_reach_phoenix_serializer() {
    let (a, b) = pair().await;
    let mut adapter = b.spawn(ADAPTER).unwrap();
    let groups = b.pg_scope("Elixir.Phoenix.PubSub").unwrap();
    groups.join(Atom::of(ADAPTER), adapter.pid()).unwrap();
    let pubsub = a.phoenix_pubsub("MyApp.PubSub").unwrap();
    pubsub.wait_for_node(DEADLINE).await.unwrap();

    let long = "t".repeat(256);
    for (topic, payload) in [
        ("t", "[1]"),
        ("t", "nil"),
        ("t", "{binary, 1}"),
        (&long, "{binary, <<1>>}"),
    ] {
        let sent = pubsub.broadcast_event(topic, "event", &term(payload));
        assert!(matches!(sent, Err(PubSubError::Payload(_))), "{payload}");
    }
    for (payload, dispatcher) in [
        ("{binary, <<255>>}", "Elixir.Phoenix.Channel.Server"),
        (
            "#{a => [1.5, nil, #{1 => <<>>}]}",
            "Elixir.Phoenix.Channel.Server",
        ),
        (
            "#{a => #{'__struct__' => 'Elixir.Time', microsecond => {0, 0}}}",
            "Elixir.Phoenix.Channel.Server",
        ),
        ("#{a => [{1, 2}]}", "Elixir.Phoenix.PubSub"),
        ("#{a => <<255>>}", "Elixir.Phoenix.PubSub"),
        ("#{#{} => 1}", "Elixir.Phoenix.PubSub"),
    ] {
        assert_eq!(pubsub.broadcast_event("t", "event", &term(payload)), Ok(1));
        let sent = message(&mut adapter).await;
        assert_eq!(
            sent.as_tuple().unwrap()[3],
            Term::atom(dispatcher),
            "{payload}"
        );
    }
}

/// The BEAM has the registry entry of Phoenix.PubSub 2.3, and no Phoenix.
#[tokio::test]
async fn broadcasts_use_per_node_default_dispatcher() {
    let beam = Beam::start().await;
    let mut probe = beam.node.spawn("probe").unwrap();
    let start = "spawn(fn ->
        meta = [pubsub: {Phoenix.PubSub.PG2, MyApp.PubSub.Adapter, MyApp.Dispatcher}]
        {:ok, _} = Registry.start_link(name: MyApp.PubSub, keys: :duplicate, meta: meta)
        {:ok, _} = :pg.start_link(Phoenix.PubSub)
        :pg.join(Phoenix.PubSub, MyApp.PubSub.Adapter, self())
        for _ <- 1..3, do: (receive do: (message -> send({:probe, rust}, elem(message, 3))))
      end)";
    let pubsub = beam.node.phoenix_pubsub("MyApp.PubSub").unwrap();
    beam.eval(start).await;
    pubsub.wait_for_node(DEADLINE).await.unwrap();
    pubsub.broadcast("prices", &1).unwrap();
    pubsub
        .broadcast_event("prices", "price", &Price { pence: 1 })
        .unwrap();
    pubsub
        .with_dispatcher(Atom::of("other"))
        .broadcast("prices", &1)
        .unwrap();
    for dispatcher in [
        "Elixir.MyApp.Dispatcher",
        "Elixir.MyApp.Dispatcher",
        "other",
    ] {
        assert_eq!(message(&mut probe).await, Term::atom(dispatcher));
    }
}
